"""Functions of the real system. This module is imported before they are replaced for programs."""

from os import _exit as exit_process
from os import fork, kill, waitpid
from sys import _current_frames as current_frames
from time import time_ns

__all__ = ["current_frames", "exit_process", "fork", "kill", "time_ns", "waitpid"]
