"""Embed the *.txt files of a folder with a pretrained model, and write the vectors to a Parquet file.

    pip install huggingface-hub onnxruntime pyarrow 'tokenizers>=1'
    python embed_texts.py ~/texts vectors.parquet

The working directory, the model and your packages follow to the peers, which need no internet access.
A second run computes only what the checkpoint, vectors.parquet.db, lacks.
"""

import argparse
import os
from functools import cache, partial
from pathlib import Path

import numpy as np
import onnxruntime
from tokenizers import CompiledTokenizer, Tokenizer, Truncation

import zlb

MODEL = "Xenova/all-MiniLM-L6-v2"
MODEL_FILES = "onnx/model.onnx", "tokenizer.json"
TOKENS_MAX = 256  # the rest of a longer text is ignored
TEXTS_PER_CALL = 16  # a call in a project costs some milliseconds


def find_model(model: str) -> list[Path]:
    """Return the model's files on this machine. In the hub's cache they are links, which peers could not follow."""
    from huggingface_hub import hf_hub_download

    if os.path.isdir(model):
        return [Path(model, name).resolve(strict=True) for name in MODEL_FILES]
    return [Path(hf_hub_download(model, name)).resolve() for name in MODEL_FILES]


@cache  # once for each worker
def load_model(weights: Path, vocabulary: Path) -> tuple[onnxruntime.InferenceSession, CompiledTokenizer]:
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = int(os.environ.get("ZLB_CORES", "1"))  # or each slot would take all cores
    tokenizer = Tokenizer.from_file(vocabulary)
    tokenizer.padding = None
    tokenizer.truncation = Truncation(TOKENS_MAX)
    return onnxruntime.InferenceSession(weights, options), tokenizer.compile()


def embed(weights: Path, vocabulary: Path, text: str) -> np.ndarray:
    """Return the mean of the tokens' vectors, scaled to length 1."""
    session, tokenizer = load_model(weights, vocabulary)
    ids = np.array([tokenizer.encode(text).ids], np.int64)
    inputs = {"input_ids": ids, "attention_mask": np.ones_like(ids), "token_type_ids": np.zeros_like(ids)}
    (tokens,) = session.run(["last_hidden_state"], inputs)
    mean = tokens[0].mean(axis=0)
    return mean / np.linalg.norm(mean)


def embed_batch(model: list[Path], texts: list[str]) -> list[np.ndarray]:
    return [embed(*model, text) for text in texts]


def embed_on(grid: zlb.Grid, model: list[Path], texts: list[str], checkpoint: str) -> list[np.ndarray]:
    batches = [texts[start : start + TEXTS_PER_CALL] for start in range(0, len(texts), TEXTS_PER_CALL)]
    work = partial(embed_batch, model)
    version = [path.stat().st_mtime_ns for path in model]  # so that a changed model computes all anew
    results = grid.options(cores=1).map(
        work, batches, checkpoint=checkpoint, key=lambda batch: (version, batch), progress="batches"
    )
    return [vector for batch in results for vector in batch]


def read_text(file: Path) -> str:
    try:
        str(file).encode()  # Parquet stores the name as UTF-8 too
        return file.read_text("utf-8-sig")
    except UnicodeError:
        raise SystemExit(f"{file} is not UTF-8, or its name is not") from None


def main() -> None:
    import pyarrow.parquet

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("texts", type=Path)
    parser.add_argument("output")
    parser.add_argument("--model", default=MODEL, help=f"a name on the hub, or a folder (default: {MODEL})")
    given = parser.parse_args()
    files = sorted(file for file in given.texts.rglob("*.txt") if not file.is_dir())
    if not files:
        parser.error(f"there is no *.txt file in {given.texts}")
    Path(given.output).parent.mkdir(parents=True, exist_ok=True)

    texts = [read_text(file) for file in files]
    model = find_model(given.model)
    with zlb.Grid(project=zlb.Project(include=model)) as grid:
        vectors = embed_on(grid, model, texts, checkpoint=f"{given.output}.db")
    names = [str(file.relative_to(given.texts)) for file in files]
    pyarrow.parquet.write_table(pyarrow.table({"file": names, "vector": vectors}), given.output)


if __name__ == "__main__":
    main()
