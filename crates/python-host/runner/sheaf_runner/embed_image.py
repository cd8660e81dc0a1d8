"""Image embeddings: the handler of the `embed_image` step."""

from __future__ import annotations

import io
from typing import Any

import numpy as np
import pyarrow as pa
from PIL import Image, ImageOps, UnidentifiedImageError

from .arrow_io import read_table, write_table
from .embed_model import OnnxModel, build_column, load_model
from .protocol import Reply, Request

# Images may come from requests, and some of Pillow's other formats are decoded by external programs.
_FORMATS = ("JPEG", "PNG", "WEBP", "GIF", "BMP", "TIFF", "PPM")
# A more elongated image is resized only where it is cropped, which bounds the memory but rounds differently.
_MAX_RESIZED_PIXELS = 1 << 24


def embed(request: Request) -> Reply:
    """Embeds a binary column. The arguments are the step's `ImageSettings`.

    The reply's `problem` column says why an image could not be decoded. The caller decides whether that is an error.
    """
    settings = request.arguments
    model = load_model(request.bundles[0], settings["output"], request.device)
    rows = [_embed_file(model, value.as_py(), settings) for value in read_table(request.payloads[0]).column(0)]
    embeddings = build_column([embedding for embedding, _ in rows], settings)
    problems = pa.array([problem for _, problem in rows], pa.string())
    return Reply(payloads=[write_table(pa.table({"embedding": embeddings, "problem": problems}))])


def _embed_file(model: OnnxModel, content: bytes | None, settings: dict[str, Any]) -> tuple[Any, str | None]:
    if content is None:
        return None, None
    try:
        image = _decode(content)
    except UnidentifiedImageError:
        return None, f"it is not a valid file of one of the formats {', '.join(_FORMATS)}"
    except MemoryError:
        raise
    except Exception as error:  # Pillow's decoders raise many types.
        return None, str(error) or type(error).__name__
    pixels: Any = np.ascontiguousarray(np.asarray(_resize(image, settings)).transpose(2, 0, 1), np.float32)
    mean, std = (np.array(settings[key], np.float32)[:, None, None] for key in ("mean", "std"))
    pixels = (pixels / 255 - mean) / std
    channels_last = settings["channels_last"]
    output = model.run(dict.fromkeys(model.input_types, pixels.transpose(1, 2, 0) if channels_last else pixels))
    if output.ndim == 3:  # A feature map gets global average pooling.
        return output.mean(axis=(0, 1) if channels_last else (1, 2)), None
    # The first token of a vision transformer is its class token.
    return (output[0].copy() if output.ndim == 2 else output), None


def _decode(content: bytes) -> Image.Image:
    """Returns the first frame, upright and in RGB."""
    image: Image.Image = Image.open(io.BytesIO(content), formats=_FORMATS)
    ImageOps.exif_transpose(image, in_place=True)
    # Pillow's own conversion would clip these pixels at 255.
    if image.mode.startswith("I;16"):
        image = Image.fromarray((np.asarray(image) >> 8).astype(np.uint8))
    elif image.mode in ("I", "F"):
        raise ValueError("32-bit pixels are not supported")
    return image.convert("RGB")


def _resize(image: Image.Image, settings: dict[str, Any]) -> Image.Image:
    """Resizes the image and crops its center."""
    size, resample = settings["size"], Image.Resampling[settings["interpolation"].upper()]
    # The fraction may be a rounded quotient of two sizes.
    side = int(size / settings["crop_fraction"] + 1e-6)
    width, height = (side if settings["stretch"] else side * length // min(image.size) for length in image.size)
    left, top = (width - size) // 2, (height - size) // 2
    if width * height <= _MAX_RESIZED_PIXELS:
        return image.resize((width, height), resample).crop((left, top, left + size, top + size))
    x, y = image.width / width, image.height / height
    return image.resize((size, size), resample, (left * x, top * y, (left + size) * x, (top + size) * y))
