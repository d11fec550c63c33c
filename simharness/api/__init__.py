"""The public namespaces, such as `sim.fault`."""
