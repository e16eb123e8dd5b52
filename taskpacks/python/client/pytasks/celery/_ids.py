"""The ids of the cluster's tasks for those of Celery."""

import re
import uuid

VALID = re.compile(r"(?!\.+$)[A-Za-z0-9._:-]{1,128}")
NAMESPACE = uuid.UUID("0f6c1d1e-52b4-4f0b-9d43-6a8e3c7b21d5")


def cluster_id(celery_id: object) -> str:
    """Returns the id of the task in the cluster. It is the same, unless the cluster does not accept that."""
    text = str(celery_id)
    return text if VALID.fullmatch(text) else derived(text)


def derived(*parts: object) -> str:
    """Returns a UUID that is always the same for the same parts."""
    return str(uuid.uuid5(NAMESPACE, ascii(parts)))


def beside(celery_id: object, purpose: str) -> str:
    """Returns the id of another task that belongs to an id, such as its replacement."""
    return cluster_id("%s:%s" % (celery_id, purpose))
