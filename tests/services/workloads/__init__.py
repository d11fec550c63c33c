"""Tests of `world.check_workload`."""
