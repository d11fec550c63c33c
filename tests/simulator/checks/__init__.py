"""Tests of `simharness.simulator.checks`."""
