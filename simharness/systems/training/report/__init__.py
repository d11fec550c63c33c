"""The report of `simharness training`, on the correctness of simulated data-parallel training.

`runner` runs the scenarios and `bench` measures step times. Their results are stored in the types
of `report_schema`, which `report` formats as JSON or text, and `page` as HTML. `crosscheck` is a
separate comparison with PyTorch.
"""
