"""Tests of `simharness.simulator.bundle`."""
