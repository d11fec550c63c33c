"""Looks at an error that the simulator has seen."""

import copy
import dataclasses
import logging
import pickle


@dataclasses.dataclass(frozen=True)
class FrozenError(Exception):
    pass


def main():
    try:
        raise FrozenError
    except FrozenError as error:
        logging.getLogger("library").warning("handled", exc_info=True)
        data = pickle.dumps(error)
        print(vars(error), vars(copy.copy(error)), vars(pickle.loads(data)), b"simharness" in data)
