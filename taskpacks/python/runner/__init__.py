"""The program that runs a pack. A node writes this folder as the package _pytasks_runner, beside its own copy of the
package pytasks. Neither stays on sys.path, so the names of the modules here do not collide with those of a pack.

Start reading in __main__.py. packs/pack.py imports the pack. worker.py runs one call at a time, and shared/worker.py
runs many. docs/architecture.md lists the layers.

The program supports Python 3.8 and later. It imports many modules only when a pack needs them, because every new
process would pay for them."""
