"""The two ways in which a value of a library travels, without a cluster."""

from exact_values import trip

from pytasks._program import pickling
from pytasks._program.values import fingerprint
from pytasks._runs.summary import summarize
from pytasks._values.exact import encode, plain


def parcel_of(value):
    return pickling.dump([value]).parcel(b"".join)


def pickled(value, is_worker=False):
    return pickling.load(parcel_of(value), is_worker)[0]


WAYS = trip, pickled


def sizes(value):
    """Returns the bytes of a large value as a pickle, and in the file of its exact form."""
    return sum(pickling.dump([value]).sizes), plain(encode(value, inline=1000))["file"].size


def digests(value):
    """Returns all from which keys of the cache and of named runs are made."""
    parcel = parcel_of(value)
    content = b"".join(parcel.segments + [blob for blob, _, _ in parcel.buffers])
    return content, summarize(value).digest, fingerprint(value), repr(encode(value, inline=None))
