"""The handlers of system calls, one module for each subject."""
