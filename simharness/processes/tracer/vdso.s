# The code of the x86-64 vDSO that guests get. `vdso.py` holds the assembled bytes, and a test checks that both agree.
# After an edit, run `cc -c vdso.s && objcopy -O binary -j .text vdso.o vdso.bin`. Then copy the bytes of `vdso.bin` to
# `CODE` in `vdso.py`, and the offsets and sizes from `nm -S vdso.o` to `FUNCTIONS` and `UNWIND_HEADER`.
# Each function answers from the clock page (`clock_page.py`) if it can, and otherwise makes the system call.
.intel_syntax noprefix

# Offsets in the clock page.
.set READS_LEFT, 0
.set READ_NS, 8
.set STEADY_END_NS, 16
.set WALL_END_NS, 24

# Sets of clock ids, with one bit for each id.
.set STEADY_CLOCKS, (1 << 1) | (1 << 4) | (1 << 6) | (1 << 7)  # MONOTONIC, MONOTONIC_RAW, MONOTONIC_COARSE, BOOTTIME
.set WALL_CLOCKS, (1 << 0) | (1 << 5)                          # REALTIME, REALTIME_COARSE

# The address of the clock page. It is 0 until the tracer has mapped the page. `vdso.py` expects it to come first.
page_address:
    .quad 0

# Use up one read. ecx is STEADY_END_NS or WALL_END_NS.
# Return seconds in rax and nanoseconds in rdx, or set the carry flag if no read is left.
# The time is END_NS - READS_LEFT * READ_NS, so the first read returns the time of the grant.
# Clobbers rcx and r8. It must preserve rdi and rsi, which the system call needs if no read is left.
read_page:
    mov r8, [rip + page_address]
    test r8, r8
    jz 1f
    mov rdx, [r8 + READS_LEFT]
    test rdx, rdx
    jle 1f
    dec qword ptr [r8 + READS_LEFT]
    imul rdx, [r8 + READ_NS]
    mov rax, [r8 + rcx]
    sub rax, rdx
    xor edx, edx
    mov ecx, 1000000000
    div rcx
    clc
    ret
1:  stc
    ret

# edi is the clock id, and rsi points to a `timespec`.
.type __vdso_clock_gettime, @function
__vdso_clock_gettime:
    cmp edi, 31
    ja 2f
    mov ecx, STEADY_END_NS
    mov eax, STEADY_CLOCKS
    bt eax, edi
    jc 1f
    mov ecx, WALL_END_NS
    mov eax, WALL_CLOCKS
    bt eax, edi
    jnc 2f
1:  call read_page
    jc 2f
    mov [rsi], rax
    mov [rsi + 8], rdx
    xor eax, eax
    ret
2:  mov eax, 228  # clock_gettime
    syscall
    ret
.size __vdso_clock_gettime, . - __vdso_clock_gettime

# rdi points to a `timeval`, and rsi to a `timezone`. Either may be null.
.type __vdso_gettimeofday, @function
__vdso_gettimeofday:
    test rdi, rdi
    jz 1f
    test rsi, rsi
    jnz 1f
    mov ecx, WALL_END_NS
    call read_page
    jc 1f
    mov [rdi], rax
    mov eax, edx
    xor edx, edx
    mov ecx, 1000
    div ecx
    mov [rdi + 8], rax
    xor eax, eax
    ret
1:  mov eax, 96  # gettimeofday
    syscall
    ret
.size __vdso_gettimeofday, . - __vdso_gettimeofday

# rdi is null, or points to a second place for the result.
.type __vdso_time, @function
__vdso_time:
    mov ecx, WALL_END_NS
    call read_page
    jc 2f
    test rdi, rdi
    jz 1f
    mov [rdi], rax
1:  ret
2:  mov eax, 201  # time
    syscall
    ret
.size __vdso_time, . - __vdso_time
code_end:

# Unwind information, in the format of `.eh_frame_hdr` and `.eh_frame` (Linux Standard Base, section 10.6). Without it,
# a signal handler could not unwind through a clock read, for a backtrace or to cancel its thread.
# No function uses the stack, so one rule covers all the code: the return address is at rsp.
.balign 4, 0
unwind_header:
    .byte 1, 0x1b, 0x03, 0x3b  # the version, and the encodings of the next three entries
    .long common_entry - .
    .long 1                    # the size of the search table
    .long read_page - unwind_header, frame_entry - unwind_header
common_entry:
    .long frame_entry - . - 4  # the length
    .long 0                    # marks a common entry
    .byte 1                    # the version
    .asciz "zR"                # the data below holds the encoding of addresses
    .byte 1, 0x78, 16          # the code alignment, the data alignment (-8), and the register of the return address
    .byte 1, 0x1b              # one byte of data: addresses are 32-bit and relative
    .byte 0x0c, 7, 8           # the frame starts at rsp + 8
    .byte 0x90, 1              # the return address is 8 bytes below that
    .balign 4, 0
frame_entry:
    .long entries_end - . - 4  # the length
    .long . - common_entry
    .long read_page - ., code_end - read_page
    .byte 0                    # no data
    .balign 4, 0
entries_end:
    .long 0
