"""Code inside the process of a program: replacements for C modules that wait, read the time or generate random numbers."""
