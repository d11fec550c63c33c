"""Simulated disks, which lose unsynced data, and real directories with the same interface."""
