"""The base classes of both runtimes, which present a real process to the engine as a host."""
