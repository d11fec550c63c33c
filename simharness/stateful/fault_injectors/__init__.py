"""The fault injectors of a property, which decide when its faults occur. `policy` draws one for each example."""
