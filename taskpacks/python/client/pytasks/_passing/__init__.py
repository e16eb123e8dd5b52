"""Passes the arguments and results of @task: exactly, or converted to JSON as the first releases did.

pytasks._exact knows the tags for Python's types. This package chooses between them and the conversions of _values.py,
and adds two kinds of tags:

- "converted" belongs to a task that is not exact. Callers and parameters without a type get its value as JSON, but with
  NaN and infinity. A declared parameter gets the value itself, which is in "exact" if "value" lacks something. "json"
  replaces "value" for Python if that has null for NaN. A large result of a step has "parts" instead of a tag around
  each part, and the cluster copies that to the parts that it takes out, with their "depth". It has the levels with
  "tuples", or says that the originals are "lost", and whether the value is "plain": without further tags.
- "note" changes nothing. It may have "messages" for the caller: texts, or objects for _differences.py. Around an
  argument, it says that the value is from Python.
  Arguments with the same number in "object" are one object, and those with "scope" are in one scope.

converted.py writes JSON, arguments.py writes the arguments of a call, and received.py reads. fetch.py downloads
large results, and support.py finds out whether a cluster takes tags at all. undecided.py writes calls
before that is known, and unsettled.py leaves out the settings of a script that the cluster refuses."""
