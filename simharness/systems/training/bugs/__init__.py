"""Deliberately faulty subclasses of the training components, which show that the checkers work."""
