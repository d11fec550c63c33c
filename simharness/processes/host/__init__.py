"""What both runtimes share on the side of the engine: the host, its files, its confinement and the loss of power."""
