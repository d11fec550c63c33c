"""The network stack of a program's machine: UDP, TCP and names. Sans-IO; integers only."""
