"""Turns values, files and exceptions into JSON and back.

plain.py has the conversions to plain JSON, which may lose a type, and exact/ has the tags that lose nothing. The
arguments and results of @task use two more kinds of tags. converted.py and _calls/arguments.py write them, and
_calls/received.py reads them:

- "converted" belongs to a task that is not exact. Callers and parameters without a type get its value as JSON, but with
  NaN and infinity. A declared parameter gets the value itself, which is in "exact" if "value" lacks something. "json"
  replaces "value" for Python if that has null for NaN. A large result of a step has "parts" instead of a tag around
  each part, and the cluster copies that to the parts that it takes out, with their "depth". It has the levels with
  "tuples", or says that the originals are "lost", and whether the value is "plain": without further tags.
- "note" changes nothing. It may have "messages" for the caller: texts, or objects for _checks/missed.py. Around
  an argument, it says that the value is from Python.
  Arguments with the same number in "object" are one object, and those with "scope" are in one scope."""
