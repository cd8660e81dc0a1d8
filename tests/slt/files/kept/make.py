#!/usr/bin/env python3
"""Makes the files that stand beside this program: small ones, each with traits of files that other programs write.

    python make.py [WORD]     WORD: only files whose name holds it

Needs `pip install pyarrow fastavro cramjam backports.zstd`. The scripts above say which rows pyarrow, fastavro or
DuckDB read.
"""

import sys
from pathlib import Path

from makers import avro_files, common, delta_files, parquet_files

assert avro_files and delta_files and parquet_files, "their makers are registered"


def main() -> None:
    word = "".join(sys.argv[1:])
    for name, maker in common.MAKERS.items():
        if word in name:
            content = maker()
            for path, data in (content if isinstance(content, dict) else {"": content}).items():
                to = Path(__file__).parent / name / path
                to.parent.mkdir(parents=True, exist_ok=True)
                to.write_bytes(data)


if __name__ == "__main__":
    main()
