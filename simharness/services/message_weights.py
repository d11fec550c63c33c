"""Says how likely a fault is to follow each message of a service test (ruling SV7).

A run has hundreds of messages, and most belong to handshakes and reads. A fault there only delays the work. Bugs need a fault
between two effects: after a write whose sender does not know its result, or between the writes to two services.
"""

from collections import Counter
from typing import Final

from simharness.model.interactions import Interaction, Site

FULL_WEIGHT: Final = 1_024
_OTHERS_DIVISOR: Final = 16


class MessageWeights:
    """Weighs the interactions of one run, in their order."""

    def __init__(self) -> None:
        self._visits = Counter[Site]()
        self._last_called: dict[str, str] = {}

    def weigh(self, interaction: Interaction) -> int:
        """Return the weight of an interaction, at most `FULL_WEIGHT`.

        What may write has the full weight, and so has its reply. So has a request to another peer than before: it begins the
        next step of some work. The nth visit of a site has 1/n of its weight, so polling takes few of the faults.
        """
        is_preferred = interaction.writes != "no"
        if interaction.site.type == "request":
            is_preferred |= self._last_called.get(interaction.peer) != interaction.other_peer
            self._last_called[interaction.peer] = interaction.other_peer
        self._visits[interaction.site] += 1
        return max(
            1, (FULL_WEIGHT if is_preferred else FULL_WEIGHT // _OTHERS_DIVISOR) // self._visits[interaction.site]
        )
