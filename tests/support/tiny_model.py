"""`python tiny_model.py FILE` writes a model with random weights, so that llama-server runs without a download."""

import string
import sys

import gguf
import numpy as np

WIDTH, LAYERS = 256, 4
rng = np.random.default_rng(0)
letters = ["\u2581", *string.ascii_letters]
tokens = ["<unk>", "<s>", "</s>", *(f"<0x{n:02X}>" for n in range(256)), *letters]
model = gguf.GGUFWriter(sys.argv[1], "llama")
model.add_context_length(8192)
model.add_embedding_length(WIDTH)
model.add_feed_forward_length(WIDTH)
model.add_block_count(LAYERS)
model.add_head_count(4)
model.add_layer_norm_rms_eps(1e-5)
model.add_tokenizer_model("llama")
model.add_token_list(tokens)
model.add_token_scores([0.0] * len(tokens))
model.add_token_types([2, 3, 3] + [6] * 256 + [1] * len(letters))


def draw(rows):
    return rng.normal(0, 0.5, (rows, WIDTH)).astype("f4")


output = draw(len(tokens))
output[: -len(letters)] = 0  # so that it writes valid UTF-8
model.add_tensor("token_embd.weight", draw(len(tokens)))
model.add_tensor("output.weight", output)
model.add_tensor("output_norm.weight", np.ones(WIDTH, "f4"))
for layer in range(LAYERS):
    for name in "attn_norm", "ffn_norm":
        model.add_tensor(f"blk.{layer}.{name}.weight", np.ones(WIDTH, "f4"))
    for name in "attn_q", "attn_k", "attn_v", "attn_output", "ffn_gate", "ffn_up", "ffn_down":
        model.add_tensor(f"blk.{layer}.{name}.weight", draw(WIDTH))
model.write_header_to_file()
model.write_kv_data_to_file()
model.write_tensors_to_file()
model.close()
