"""The code of the planted bugs of training. Each class replaces methods of one part, and has the name of its bug."""
