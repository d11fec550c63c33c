"""The binary interface of Linux: numbers, flags and structs. Each module stands for one header."""
