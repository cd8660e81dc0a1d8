"""The peer registry. Each library has its own module, so that a peer's process loads no other peer.

A module has one function for each algorithm, named as in Sheaf, which takes a `Task` and returns the predictions for
the test rows. For batch prediction it also has `save_model` and `predict`.
"""

from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True)
class Peer:
    title: str
    module: str
    package: str
    options: dict[str, Any] = field(default_factory=dict)


PEERS = {
    "onedal": Peer("oneDAL", "onedal", "scikit-learn-intelex"),
    "sklearn": Peer("scikit-learn", "sklearn", "scikit-learn"),
    "sklearn-newton": Peer("scikit-learn, Newton", "sklearn", "scikit-learn", {"solver": "newton-cholesky"}),
    "lightgbm": Peer("LightGBM", "lightgbm", "lightgbm"),
    "lightgbm-quantized": Peer(
        "LightGBM, quantized", "lightgbm", "lightgbm", {"use_quantized_grad": True, "num_grad_quant_bins": 16}
    ),
    "xgboost": Peer("XGBoost", "xgboost", "xgboost-cpu"),
    "catboost": Peer("CatBoost", "catboost", "catboost"),
    "ydf": Peer("YDF", "ydf", "ydf"),
    "faiss": Peer("faiss", "faiss", "faiss-cpu"),
}
