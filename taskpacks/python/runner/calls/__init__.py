"""What both kinds of workers need for a call: frames, the state of the process, checkpoints and stack traces."""
