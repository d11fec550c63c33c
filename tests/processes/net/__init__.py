"""Tests of the network stack of a program."""
