"""The core's tests also run without the packages that extend it. A test that spans both skips then."""

from pathlib import Path

import pytest

from simharness.support import own_package


def needs_packages(*folders: str) -> pytest.MarkDecorator:
    """Return a mark that skips a test unless these folders of simharness exist, such as `systems/training`."""
    missing = [folder for folder in folders if not Path(own_package.PACKAGE, folder, "__init__.py").exists()]
    return pytest.mark.skipif(bool(missing), reason=f"needs {', '.join(missing)}")
