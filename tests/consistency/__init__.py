"""Tests of `world.check_consistency`."""
