"""The shared types: scenarios, hosts, faults and records as data; identifiers, units, errors and random streams."""
