"""Reports treat the files of this package as part of the harness."""

from simharness.support import own_package
from simharness.systems.training import pytorch


def test_its_files_are_not_code_under_test() -> None:
    assert own_package.is_harness_file(pytorch.__file__)
