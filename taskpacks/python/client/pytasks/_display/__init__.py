"""The progress display on terminals and in notebooks. meter.py has what it shows, and screens.py where."""
