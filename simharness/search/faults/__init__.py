"""The kinds of faults that a search can inject: how each is drawn, when it is possible, and whether it had an effect."""
