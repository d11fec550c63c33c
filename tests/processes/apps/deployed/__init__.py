"""Programs with C sockets or child processes. They run as executables."""
