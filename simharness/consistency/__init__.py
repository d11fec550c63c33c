"""`world.check_consistency`, as a plugin on `services/`. Start with `trial_listing.py`.

The application is its own specification: what concurrent or faulted requests leave behind must also
be possible without concurrency and faults. There are three kinds of runs:

- The *baseline* runs the whole test function. `request_recorder.py` records its HTTP requests.
- A *serial run* repeats the baseline up to one request, and then sends recorded requests one at a
  time (`serial_runs.py`).
- A *trial* does the same, but overlaps two requests or injects one fault (`trials.py`, `fault_points.py`).

`conductor.py` steers each run. `oracle.py` judges a trial by what `serial_results.py` has collected:
`differences.py` compares the states, apart from the noise that `masks.py` has learned, `renaming.py`
compares their ids and tokens, and `answers.py` the HTTP answers.
A request is identified by its *position* in the block, counting from 1.

`extension.py` lists where the package plugs in. The table `[test.consistency]` is in `services/shared/service_table.py`.
"""
