"""Reads source code without running it: imports, headers, annotations, and what each statement uses and changes."""
