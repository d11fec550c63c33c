"""Everyday operation: pauses, restarts, outages, deaths, names and upgrades."""

from simharness.systems.swim.properties.operations import (
    DeathDuringPauses,
    DeathDuringRestarts,
    GossipEnds,
    NamesInOperation,
    OutageAfterLoss,
    OutageOfOne,
    OutageSettles,
    RollingUpgrade,
    ShortFaults,
)

TestDeathDuringPauses = DeathDuringPauses.TestCase
TestDeathDuringRestarts = DeathDuringRestarts.TestCase
TestOutageOfOne = OutageOfOne.TestCase
TestOutageAfterLoss = OutageAfterLoss.TestCase
TestOutageSettles = OutageSettles.TestCase
TestGossipEnds = GossipEnds.TestCase
TestNamesInOperation = NamesInOperation.TestCase
TestShortFaults = ShortFaults.TestCase
TestRollingUpgrade = RollingUpgrade.TestCase
