"""Prints the answers of three models: here, or with a number of workers, on each of three nodes."""

import hashlib
import sys

import pytasks


def load():
    global embedder, resnet, whisper, processor
    import timm
    from sentence_transformers import SentenceTransformer
    from transformers import WhisperForConditionalGeneration, WhisperProcessor

    embedder = SentenceTransformer("all-MiniLM-L6-v2", device="cpu")
    resnet = timm.create_model("resnet18.a1_in1k", pretrained=True).eval()
    processor = WhisperProcessor.from_pretrained("openai/whisper-tiny")
    whisper = WhisperForConditionalGeneration.from_pretrained("openai/whisper-tiny")


def answer(_=None):
    import torch

    with torch.no_grad():
        sound = processor(torch.arange(16000).mul(0.17).sin().numpy(), sampling_rate=16000, return_tensors="pt")
        tensors = [
            embedder.encode("Three nodes, one answer.", convert_to_tensor=True),
            resnet(torch.linspace(0, 1, 3 * 64 * 64).reshape(1, 3, 64, 64)),
            whisper(sound.input_features, decoder_input_ids=torch.tensor([[50258]])).logits,
        ]
    return " ".join(hashlib.sha256(tensor.numpy().tobytes()).hexdigest()[:16] for tensor in tensors)


if __name__ == "__main__":
    if len(sys.argv) == 1:
        load()
        print(answer())
    else:
        count, environment = int(sys.argv[1]), sys.argv[2]
        pools = [pytasks.Executor(count, initializer=load, where={"n": n}, environment=environment) for n in "012"]
        maps = [pool.map(answer, range(count), chunksize=1) for pool in pools]
        print(*{text for answers in maps for text in answers})
