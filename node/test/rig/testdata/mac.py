"""Makes a Python for Linux say that it runs on a Mac with Apple silicon. It is that Python's sitecustomize."""

import importlib.machinery
import os
import platform
import sys
import sysconfig
import types

ABI = "cpython-%d%d-darwin" % sys.version_info[:2]

# First of all, because the name of the file with these values depends on the platform.
sysconfig.get_config_vars().update(SOABI=ABI, EXT_SUFFIX=".%s.so" % ABI, MULTIARCH="darwin", PYTHONFRAMEWORK="Python",
                                   MACOSX_DEPLOYMENT_TARGET="14.0")
sysconfig.get_platform = lambda: "macosx-14.0-arm64"
sys.platform, sys._framework, sys.implementation._multiarch = "darwin", "Python", "darwin"
os.uname = lambda: os.uname_result(("Darwin", "mac", "23.6.0", "Darwin Kernel Version 23.6.0", "arm64"))
platform.mac_ver = lambda *_: ("14.6", ("", "", ""), "arm64")
platform.libc_ver = lambda *_, **__: ("", "")
importlib.machinery.EXTENSION_SUFFIXES[0] = ".%s.so" % ABI  # the importer keeps its own list

# urllib asks this module for the system's proxies.
sys.modules["_scproxy"] = types.ModuleType("_scproxy")
vars(sys.modules["_scproxy"]).update(_get_proxies=dict, _get_proxy_settings=lambda: {"exclude_simple": False})
