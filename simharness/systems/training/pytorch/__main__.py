"""The programs of a `Cluster`'s machines. Saved scenarios start them by the name of this package, which is public.

With a `Launch` as its first argument, this is the launcher. Without arguments, it is a worker of `torchrun`.
"""

import sys

import torch  # noqa: F401  # the simulator reads this line, and then also shares the modules that torch imports late

from simharness.systems.training.pytorch.guest import launcher, simulated_rank

if sys.argv[1:]:
    launcher.main()
else:
    simulated_rank.main()
