"""Tests of the ready-made membership properties."""
