"""Object store buckets: finds those that a job or query names, which the local cluster must be allowed to access."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterable

_BUCKET = re.compile(r"(s3[an]?|gc?s|az|azure|abfss?|wasbs?|hdfs|https?)://[\w.-]+(@[\w.-]+)?(:\d+)?(?=/|$)")
_URL = r"""(\w+://[^\s'"`,}\]]+)"""
_SQL_LOCATION = re.compile(rf"""\b(?:FROM|JOIN|INTO|USING|UPDATE|TABLE|LOCATION)\s+(?:\w+\.)?['"`]{_URL}""", re.I)
_YAML_VALUE = re.compile(rf""":\s+['"]?{_URL}""")
_CREDENTIAL_PREFIXES = ("AWS_", "AZURE_", "GOOGLE_")


def list_buckets(locations: Iterable[str]) -> list[str]:
    """Returns `SCHEME://BUCKET` for each location in an object store or on a web server that is not configured yet."""
    configured = tuple(f"{prefix.rstrip('/')}/" for prefix in _list_configured_prefixes())
    matches = (_BUCKET.match(location) for location in locations if not f"{location}/".startswith(configured))
    return sorted({match[0] for match in matches if match})


def list_buckets_of_sql(statement: str) -> list[str]:
    """Returns the buckets of the URLs that stand for tables in a statement."""
    return list_buckets(_SQL_LOCATION.findall(statement))


def list_buckets_of_job_file(text: str) -> list[str]:
    """Returns the buckets of the URLs that are values in a job file."""
    without_comments = re.sub(r"(^|\s)#.*", "", text)
    return list_buckets(_YAML_VALUE.findall(os.path.expandvars(without_comments)))


def read_credentials() -> dict[str, str]:
    """Returns the standard variables of the cloud providers."""
    return {name: value for name, value in os.environ.items() if name.startswith(_CREDENTIAL_PREFIXES)}


def _list_configured_prefixes() -> list[str]:
    try:
        stores = [store for name in ("SHEAF_STORES", "SHEAF_S3") for store in json.loads(os.environ.get(name, "[]"))]
        prefixes = [str(store["prefix"]) for store in stores]
    except (ValueError, TypeError, KeyError):
        return []  # The `sheaf` command reports the invalid value.
    store = os.environ.get("SHEAF_STORE", "")
    return [*prefixes, store] if "://" in store else prefixes
