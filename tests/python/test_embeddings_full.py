"""Runs the text and image examples, and compares real embeddings with sentence-transformers and Transformers."""

import json
import os
import shutil
import subprocess
from pathlib import Path
from unittest import mock

import numpy as np
import pandas as pd
from deep_learning import find_interpreter
from PIL import Image
from program import Case
from sklearn.datasets import load_sample_images

EXAMPLES = Path(__file__).parents[2] / "examples"
TEXTS = [
    "Works well.",
    "",
    "  \n",
    "Très déçu 😞 質が悪い",
    "a [SEP] B",
    "It broke, sadly. " * 30 + "Good food! " * 200,
]

# Also assembles a folder with the ONNX graph and the sentence-transformers configuration.
TEXT_PEER = """
import json, shutil, sys
import numpy as np
from huggingface_hub import hf_hub_download, snapshot_download
from sentence_transformers import SentenceTransformer
name = "sentence-transformers/all-MiniLM-L6-v2"
source = snapshot_download(name, allow_patterns=["*.json"])
shutil.copytree(source, "minilm", ignore=shutil.ignore_patterns("*.safetensors"))
shutil.copyfile(hf_hub_download("Xenova/all-MiniLM-L6-v2", "onnx/model.onnx"), "minilm/model.onnx")
np.save("texts.npy", SentenceTransformer(name, device="cpu").encode(json.loads(sys.argv[1])))
"""
IMAGE_PEER = """
from pathlib import Path
import numpy as np
from transformers import ConvNextImageProcessorPil, ResNetModel
from transformers.image_utils import load_image
name = "microsoft/resnet-50"
images = [load_image(str(path)) for path in sorted(Path("photos").iterdir())]
inputs = ConvNextImageProcessorPil.from_pretrained(name)(images, return_tensors="pt")
np.save("photos.npy", ResNetModel.from_pretrained(name).eval()(**inputs).pooler_output.flatten(1).detach().numpy())
"""


def write_photos(folder):
    folder.mkdir()
    temple, flower = map(Image.fromarray, load_sample_images().images)
    exif = Image.Exif()
    exif[0x0112] = 6  # The camera was turned by 90 degrees.
    temple.save(folder / "a.jpg")
    temple.save(folder / "b.jpg", exif=exif)
    flower.convert("L").save(folder / "c.png")
    flower.resize((91, 150)).convert("RGBA").save(folder / "d.png")


class PretrainedModels(Case):
    def setUp(self):
        self.interpreter = str(find_interpreter())
        self.enterContext(mock.patch.dict(os.environ, SHEAF_WORKER_PYTHON=self.interpreter))

    def python(self, *arguments):
        subprocess.run([self.interpreter, *arguments], cwd=self.folder, check=True)

    def copy_example(self, name):
        shutil.copytree(EXAMPLES / name, self.folder / name, ignore=shutil.ignore_patterns("data", "models"))
        self.python(f"{name}/make_data.py")

    def assert_embeddings(self, name, table, key, step, peer_file):
        self.write(name, tables={"rows": table}, columns={"key": key}, features=[step], write={"features": f"{name}/"})
        self.sheaf(f"run {name}.yaml --workers 1")
        found = pd.read_parquet(self.folder / name).sort_values(key).filter(regex=r"_\d+$").to_numpy()
        expected = np.load(self.folder / peer_file)
        cosines = (found * expected).sum(axis=1) / np.linalg.norm(found, axis=1) / np.linalg.norm(expected, axis=1)
        self.assertGreaterEqual(cosines.min(), 0.9999)
        np.testing.assert_allclose(found, expected, atol=1e-3)

    def test_texts_match_sentence_transformers(self):
        self.python("-c", TEXT_PEER, json.dumps(TEXTS))
        pd.DataFrame({"id": range(len(TEXTS)), "text": TEXTS}).to_parquet(self.folder / "texts.parquet")
        from_hub = {"model": "Xenova/all-MiniLM-L6-v2", "max_tokens": 256, "normalize": True}
        for name, arguments in {"configured": {"model": "minilm/"}, "hub": from_hub}.items():
            step = {"embed_text": {"columns": "text", **arguments}}
            self.assert_embeddings(name, "texts.parquet", "id", step, "texts.npy")

    def test_review_example_meets_its_limit(self):
        self.copy_example("reviews")
        self.sheaf("run reviews/job.yaml --workers 1")

    def test_image_example_meets_its_limit_and_matches_transformers(self):
        self.copy_example("images")
        self.python("images/export_model.py")
        self.sheaf("run images/job.yaml --workers 2")
        write_photos(self.folder / "photos")
        self.python("-c", IMAGE_PEER)
        step = {"embed_image": {"columns": "bytes", "model": "images/models/resnet-50/"}}
        self.assert_embeddings("pooled", {"path": "photos/", "format": "files"}, "path", step, "photos.npy")
