"""Compares the test accuracy of an image model and a text model in Sheaf and in Lightning's `Trainer`, on real data.

    python bench/python/torch_accuracy.py --program target/optimized/sheaf

Needs Python 3.11, lightning, pandas and pyarrow, and downloads 1.2 MB. docs/benchmarks.md credits the data. The exit
code is 1 if the mean accuracies of three seeds differ by more than the range of Lightning's three.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from statistics import fmean

import lightning
import pandas as pd
import torch
import torch_classifiers
from torch.utils.data import DataLoader, default_collate

ROOT = Path(__file__).resolve().parents[2]

sys.path.append(str(ROOT / "bench/quality"))
from sources import GITHUB, File, fetch  # noqa: E402

SEEDS = (1, 2, 3)
REVIEWS = f"{GITHUB}/dennybritz/cnn-text-classification-tf/18762b459e21d9c70e5c242f8d43fc4e6db37a0d"
REVIEW_CHECKSUMS = {
    "rt-polarity.neg": "2d11cfbc790f1cd96d78339f41ce53ced1efa83cd22d37d6788fa3fe3d17e2fd",
    "rt-polarity.pos": "4134882974a28d0c7b5151256f0e33a6169984ee7372c279e673f1114f475d58",
}
# The `train` sections of Sheaf's jobs, from which Lightning takes its settings too.
MODELS = {
    "image": {
        "module": "torch_classifiers:ImageClassifier",
        "input_shape": [1, 8, 8],
        "transform": "torch_classifiers:augment",
        "eval_transform": "torch_classifiers:scale",
        "epochs": 5,
        "batch_size": 64,
    },
    "text": {
        "module": "torch_classifiers:TextClassifier",
        "text_columns": "text",
        "collate_fn": "torch_classifiers:tokenize",
        "epochs": 3,
        "batch_size": 256,
    },
}


def read_rows(model: str, data: Path) -> pd.DataFrame:
    """Returns the rows in their published order, in which the reviews are sorted by label, with a random test split."""
    if model == "image":
        rows = pd.read_parquet(ROOT / "examples/digits/data/digits.parquet")
        rows = rows.drop(columns="image").rename(columns={"digit": "label"})
    else:
        reviews = []
        for label, (name, checksum) in enumerate(REVIEW_CHECKSUMS.items()):
            path = fetch(File(name, f"{REVIEWS}/data/rt-polaritydata/{name}", checksum), data)
            reviews += [(line.decode(), label) for line in path.read_bytes().splitlines()]
        rows = pd.DataFrame(reviews, columns=["text", "label"])
    rows["part"] = "train"
    rows.loc[rows.sample(frac=0.2, random_state=0).index, "part"] = "test"
    return rows


def resolve(reference: str):
    return getattr(torch_classifiers, reference.partition(":")[2])


def create_loader(train: dict, rows: pd.DataFrame, part: str) -> DataLoader:
    rows = rows[rows["part"] == part]
    if "text" in rows:
        inputs = rows["text"]
        collate = resolve(train["collate_fn"])
    else:
        inputs = torch.tensor(rows.filter(like="pixel").to_numpy("float32")).reshape(-1, *train["input_shape"])
        transform = resolve(train["transform" if part == "train" else "eval_transform"])

        def collate(samples):
            return default_collate([(transform(x), y) for x, y in samples])

    samples = list(zip(inputs, rows["label"], strict=True))
    return DataLoader(samples, train["batch_size"], shuffle=part == "train", collate_fn=collate)


def measure_lightning(train: dict, rows: pd.DataFrame, seed: int) -> float:
    lightning.seed_everything(seed, verbose=False)
    module = resolve(train["module"])()
    quiet = dict.fromkeys(["logger", "enable_checkpointing", "enable_progress_bar", "enable_model_summary"], False)
    trainer = lightning.Trainer(accelerator="cpu", max_epochs=train["epochs"], **quiet)
    trainer.fit(module, create_loader(train, rows, "train"))
    return trainer.test(module, create_loader(train, rows, "test"), verbose=False)[0]["test_accuracy"]


def measure_sheaf(train: dict, rows: pd.DataFrame, seed: int, options: argparse.Namespace) -> float:
    job = {
        "version": 1,
        "name": "accuracy",
        "seed": seed,
        "python": {"code": "torch_classifiers.py"},
        "tables": {"rows": "rows.parquet"},
        "columns": {"target": "label"},
        "split": {"by": "column", "column": "part"},
        "train": {"algorithm": "torch", "task": "multiclass"} | train,
        "evaluate": {"metrics": ["accuracy"], "splits": ["test"]},
    }
    command = [options.program, "run", "job.json", "--store", "store", "--quiet", "-o", "json"]
    command += ["--workers", str(options.workers), "--threads", "1"]
    with tempfile.TemporaryDirectory() as folder:
        rows.to_parquet(Path(folder, "rows.parquet"))
        Path(folder, "torch_classifiers.py").write_text(Path(torch_classifiers.__file__).read_text())
        Path(folder, "job.json").write_text(json.dumps(job))
        output = subprocess.check_output(command, cwd=folder, env=os.environ | {"SHEAF_WORKER_PYTHON": sys.executable})
    return json.loads(output)["metrics"]["test"]["accuracy"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", required=True, type=os.path.abspath)
    parser.add_argument("--models", nargs="+", choices=MODELS, default=list(MODELS))
    parser.add_argument("--workers", type=int, default=2)
    parser.add_argument("--data", type=Path, default=ROOT / "bench/quality/.work", help="the directory of downloads")
    options = parser.parse_args()
    torch.set_num_threads(1)

    different = []
    print("| Model | Sheaf | Lightning | Difference of the means | Range of Lightning |\n|---|---|---|---|---|")
    for model in options.models:
        rows = read_rows(model, options.data)
        peer = [measure_lightning(MODELS[model], rows, seed) for seed in SEEDS]
        own = [measure_sheaf(MODELS[model], rows, seed, options) for seed in SEEDS]
        difference = fmean(own) - fmean(peer)
        spread = max(peer) - min(peer)
        cells = " | ".join(", ".join(f"{accuracy:.4f}" for accuracy in system) for system in (own, peer))
        print(f"| {model} | {cells} | {difference:+.4f} | {spread:.4f} |", flush=True)
        if abs(difference) > spread:
            different.append(model)
    if different:
        sys.exit(f"the accuracy differs by more than the range of Lightning's seeds: {', '.join(different)}")


if __name__ == "__main__":
    main()
