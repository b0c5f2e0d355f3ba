"""A machine's disk: a file system of its own, which can be full, slow or replaced."""

import os
import shutil
import subprocess
import threading
import time
from contextlib import suppress
from pathlib import Path

BYTES = 8 << 30
# A slow disk takes writes for a moment, and then none for a while.
STALL_SECONDS, WORK_SECONDS = 2.0, 0.05


def run(*command: str | Path) -> None:
    subprocess.run(command, check=True)


class Disk:
    def __init__(self, path: Path) -> None:
        self.path, self.image = path, path.with_suffix(".image")
        self.is_well = threading.Event()
        self.trouble: threading.Thread | None = None

    def mount(self) -> None:
        """A new one, unless it is mounted."""
        if self.path.is_mount():
            return
        self.path.mkdir(exist_ok=True)
        self.image.unlink(missing_ok=True)
        self.image.touch()
        os.truncate(self.image, BYTES)
        run("mkfs.ext4", "-q", "-m0", "-E", "lazy_itable_init=1,lazy_journal_init=1", self.image)
        run("mount", "-o", "loop,noinit_itable", self.image, self.path)

    def unmount(self) -> None:
        self.mend()
        if self.path.is_mount():
            run("umount", self.path)

    def fill(self) -> None:
        """It stays full: whatever the machine removes is taken, too."""

        def keep_full() -> None:
            filler = self.path / "filler"
            with filler.open("wb") as file:
                while not self.is_well.wait(0.05):
                    with suppress(OSError):
                        os.posix_fallocate(file.fileno(), filler.stat().st_size, shutil.disk_usage(self.path).free)
            filler.unlink()

        self.begin(threading.Thread(target=keep_full))

    def slow_down(self) -> None:
        def stall() -> None:
            while not self.is_well.is_set():
                run("fsfreeze", "--freeze", self.path)
                self.is_well.wait(STALL_SECONDS)
                run("fsfreeze", "--unfreeze", self.path)
                time.sleep(WORK_SECONDS)

        self.begin(threading.Thread(target=stall))

    def begin(self, trouble: threading.Thread) -> None:
        self.is_well.clear()
        self.trouble = trouble
        trouble.start()

    def mend(self) -> None:
        self.is_well.set()
        if self.trouble:
            self.trouble.join()
