"""The files of one peer during a run. They are kept when its process ends, and deleted at the end of the run."""

import shutil
import tempfile
import weakref
from pathlib import Path

from simharness.model.disk import Disk
from simharness.programs.power_loss import lose_power
from simharness.programs.template_process import Template


class PeerFiles:
    """A real directory for the program, one for copies of its synced files, and one for its coverage data.

    Args:
        template: It removes all directories of its programs when this process ends.
        disk: The machine's disk. It records power losses, and the directories are removed with it.
    """

    def __init__(self, template: Template, disk: Disk) -> None:
        self._template = template  # keeps the template alive as long as this object
        root = Path(tempfile.mkdtemp(prefix="peer-", dir=template.directory))
        weakref.finalize(disk, shutil.rmtree, root, ignore_errors=True)
        self.directory, self.copies, self.coverage = root / "files", root / "synced", root / "coverage"
        self.paths = str(self.directory), str(self.copies), str(self.coverage)
        for directory in map(Path, self.paths):
            directory.mkdir()
            directory.chmod(0o755)  # whatever the umask of the shell is
        self._epoch = disk.epoch

    def boot(self, epoch: int, *, loses_power: bool) -> None:
        """Restore the synced content of the files if the machine lost power since the last boot.

        A kill is a power loss only if `loses_power` is true.
        """
        was_killed, self._epoch = epoch != self._epoch, epoch
        if was_killed and loses_power:
            lose_power(self.directory, self.copies)
