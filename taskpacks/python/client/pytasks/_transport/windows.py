"""What the transport needs from Windows. node/internal/tunnel does the same, and gives the reasons."""

from __future__ import annotations

import ctypes
import os
import re
import struct
from typing import Any

CREATE_NO_WINDOW = 0x08000000
CSIDL_APPDATA, MAX_PATH = 26, 260
EXTENDED_LIMIT_INFORMATION, KILL_ON_JOB_CLOSE = 9, 0x2000

WinDLL: Any = getattr(ctypes, "WinDLL", None)


def appdata() -> str:
    """Returns the folder for the settings of this user's programs, or ""."""
    path = ctypes.create_unicode_buffer(MAX_PATH)
    WinDLL("shell32").SHGetFolderPathW(None, CSIDL_APPDATA, None, 0, path)
    return path.value


def find_ssh() -> str:
    """Searches only the PATH. Windows and shutil.which would prefer an ssh.exe in the current folder."""
    for folder in os.get_exec_path():
        path = os.path.join(folder.strip('"'), "ssh.exe")
        if os.path.isabs(path) and os.path.isfile(path):
            return path
    raise FileNotFoundError("ssh.exe")


def join(words: list[str]) -> str:
    """Makes a ProxyCommand, for CreateProcess and for the sh that the ssh of Git uses."""
    return " ".join('"%s"' % re.sub(r'(\\+)(?="|\Z)', r"\1\1", word).replace('"', '\\"') for word in words)


class Job:
    """Ends a process when this program ends, and with it all that it has started."""

    def __init__(self, process: Any) -> None:
        self.process, self.kernel = process, WinDLL("kernel32")
        self.kernel.CreateJobObjectW.restype = ctypes.c_void_p
        self.handle = ctypes.c_void_p(self.kernel.CreateJobObjectW(None, None))
        limits = struct.pack("16xI", KILL_ON_JOB_CLOSE).ljust(144 if struct.calcsize("P") == 8 else 112, b"\0")
        # If these fail, ssh has ended already, or still ends when its input closes.
        self.kernel.SetInformationJobObject(self.handle, EXTENDED_LIMIT_INFORMATION, limits, len(limits))
        self.kernel.AssignProcessToJobObject(self.handle, ctypes.c_void_p(int(process._handle)))

    def watch(self) -> None:
        self.process.wait()
        self.kernel.CloseHandle(self.handle)
