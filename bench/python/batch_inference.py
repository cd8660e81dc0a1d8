"""Compares batch inference with a plain loop over the same Transformers pipeline, on one thread.

    python bench/python/batch_inference.py --program target/optimized/sheaf --texts reviews.parquet

The file needs the columns `review_id` and `text`. The script needs Linux, pandas, pyarrow, torch and transformers, and
prints CPU seconds in all and inside the pipeline. Sheaf limits PyTorch to AVX2 unless SHEAF_PYTHON_ISA is `native`.
"""

import argparse
import json
import shutil
import sys
import tempfile
from pathlib import Path

import pandas as pd

sys.path.append(str(Path(__file__).resolve().parents[1] / "suite"))
from processes import run_group

MODEL = "distilbert/distilbert-base-uncased-finetuned-sst-2-english"
BATCH_SIZE = 32
CODE = """
import sys, time
import pandas as pd
from transformers import pipeline

class Classify:
    def __init__(self, pretrained, log):
        self.classify = pipeline("text-classification", model=pretrained)
        self.log = open(log, "w")

    def __call__(self, batch: dict):
        start = time.process_time()
        results = self.classify(list(batch["text"]), batch_size=len(batch["text"]))
        print(time.process_time() - start, file=self.log, flush=True)
        return {"review_id": batch["review_id"], "label": [result["label"] for result in results]}

if __name__ == "__main__":
    classify = Classify(sys.argv[1], "calls.log")
    rows = pd.read_parquet("reviews.parquet")
    batches = rows.groupby(rows.index // int(sys.argv[2]))
    pd.concat(pd.DataFrame(classify(batch)) for _, batch in batches).to_parquet("loop", index=False)
"""


def write_job(folder: Path) -> None:
    table = {
        "python": "sentiment:Classify",
        "from": "reviews",
        "pretrained": MODEL,
        "batch_size": BATCH_SIZE,
        # One bucket gives full batches, as a large table has.
        "buckets": 1,
        "max_error_fraction": 0.01,
        "arguments": {"log": str(folder / "calls.log")},
        "returns": {"review_id": "int64", "label": "utf8"},
    }
    job = {
        "version": 1,
        "name": "sentiment",
        "python": {"code": "sentiment.py"},
        "tables": {"reviews": "reviews.parquet", "scored": table},
        "write": {"prepared": "sheaf"},
    }
    (folder / "job.yaml").write_text(json.dumps(job))
    (folder / "sentiment.py").write_text(CODE)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", type=Path, default="target/optimized/sheaf")
    parser.add_argument("--texts", type=Path, required=True)
    args = parser.parse_args()
    environment = {"SHEAF_WORKER_PYTHON": sys.executable, "OMP_NUM_THREADS": "1", "TOKENIZERS_PARALLELISM": "false"}
    commands = {
        "sheaf": [str(args.program.resolve()), "run", "job.yaml", "--workers", "1", "--threads", "1", "--quiet"],
        "loop": [sys.executable, "sentiment.py", MODEL, str(BATCH_SIZE)],
    }
    with tempfile.TemporaryDirectory() as directory:
        folder = Path(directory)
        shutil.copy(args.texts, folder / "reviews.parquet")
        write_job(folder)
        for name, command in commands.items():
            usage, _, _ = run_group([command], folder, environment)
            calls = [float(line) for line in (folder / "calls.log").read_text().split()]
            print(f"{name}: {usage.cpu_s:.1f} s, of which {sum(calls):.1f} s in {len(calls)} calls", flush=True)
        found, expected = (pd.read_parquet(folder / name).set_index("review_id").label.to_dict() for name in commands)
        assert found == expected, "the labels differ"


if __name__ == "__main__":
    main()
