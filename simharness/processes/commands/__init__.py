"""The commands and options of the command line that concern real processes."""
