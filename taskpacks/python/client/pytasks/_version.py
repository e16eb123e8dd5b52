"""The version of pytasks. The program, the wheels and the packages all read it from this file."""

__version__ = "0.6.0.dev0"

# When you change the version, add the old one here. Nodes still offer these, so that pins survive an upgrade.
EARLIER = ["0", "0.3.0.dev0", "0.3.0", "0.4.0.dev0", "0.4.0", "0.5.0.dev0", "0.5.0"]
