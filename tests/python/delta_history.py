"""Delta tables with long histories, whose commits are written directly because thousands of real ones take minutes."""

import json
import time

import pyarrow as pa
import pyarrow.parquet as pq
from deltalake import DeltaTable, write_deltalake

CROCKFORD = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"


def make_job_id(time_ms):
    """Returns a ULID of this time."""
    return "".join(CROCKFORD[(time_ms >> shift) & 31] for shift in range(45, -1, -5)) + "0" * 16


def write_history(path, versions, stored=None):
    """Writes or continues a table, with a checkpoint of its last version. A job adds the row (N, N / 2) in version N.

    Only the files of the first `stored` versions exist, so a reader that opens any other one fails.
    """
    write_deltalake(path, pa.table({"id": [0], "v": [0.0]}), mode="ignore")
    start_ms = int(time.time() * 1000) - versions
    for version in range(list_log_versions(path)[-1] + 1, versions):
        row = {"id": version, "v": version / 2}
        file = path / f"part-{version:05}.parquet"
        if stored is None or version < stored:
            pq.write_table(pa.Table.from_pylist([row]), file)
        statistics = {"numRecords": 1, "minValues": row, "maxValues": row, "nullCount": {"id": 0, "v": 0}}
        add = {"path": file.name, "partitionValues": {}, "modificationTime": 0, "dataChange": True}
        add |= {"size": file.stat().st_size if file.exists() else 700, "stats": json.dumps(statistics)}
        transaction = {"appId": f"sheaf-{make_job_id(start_ms + version)}", "version": 1, "lastUpdated": start_ms}
        actions = [{"commitInfo": {"operation": "WRITE"}}, {"txn": transaction}, {"add": add}]
        (path / f"_delta_log/{version:020}.json").write_text("\n".join(map(json.dumps, actions)))
    DeltaTable(path).create_checkpoint()


def list_log_versions(path):
    return sorted(int(file.stem) for file in (path / "_delta_log").glob("*.json"))
