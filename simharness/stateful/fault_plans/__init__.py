"""The fault plans of a property, which decide when its faults occur. `policy` draws one for each example."""
