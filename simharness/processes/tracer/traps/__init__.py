"""The instructions that read real time or randomness, and what a guest gets instead. One module for each processor."""
