"""Turn the failed trials of a consistency check into findings, one for each cause. Start with `diagnosis.py`."""
