"""Intercept the CPU instructions that would let a traced program read real time or randomness.

There is one module per architecture. `instructions.py` picks one, and uses these names:

- `prepare_tracer`: called once in the tracer.
- `after_execve`: called before a new program's first instruction.
- `before_first_call`: called at the program's first system call.
- `emulate`: called on SIGSEGV, the signal that a trapped instruction raises.
- `HIDDEN_CAPABILITIES`: feature bits to clear in the auxiliary vector.
- `REPLACED_FUNCTIONS`: library functions to overwrite when they are loaded.
"""
