"""The kinds of faults that a search can inject (`kinds`), and the fault plans that decide when they come (`plan`)."""
