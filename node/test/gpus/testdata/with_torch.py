"""Uses PyTorch in tasks without a GPU. The argument is the number of the cluster's GPUs."""

import sys
import traceback
import warnings

import pytasks


@pytasks.task
def use(how: str) -> str:
    import torch

    if how == "train":  # PyTorch asks itself for CUDA here
        torch.manual_seed(0)
        model = torch.nn.Linear(2, 1)
        for batch in torch.utils.data.DataLoader(torch.ones(4, 2)):
            model(batch).sum().backward()
            torch.optim.Adam(model.parameters()).step()
    elif how == "move":
        torch.ones(1).cuda()
    elif how == "make":
        torch.ones(1, device="cuda")
    elif how == "insist":
        assert torch.cuda.is_available()
    else:
        return "cuda" if torch.cuda.is_available() else "cpu"
    return "cpu"


def use_in_pool(how: str) -> str:
    return use(how)


def heard(call: object, *hows: str) -> int:
    """Returns how many warnings and errors have the advice."""
    texts = []
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        for how in hows:
            try:
                call(how)
            except Exception:
                texts.append(traceback.format_exc())
    texts += [str(warning.message) for warning in caught]
    print(hows, *texts, sep="\n")
    return sum("gpu=1" in text for text in texts)


if __name__ == "__main__":
    gpus = int(sys.argv[1])
    with pytasks.Executor(1) as pool:
        for call in use.remote, lambda how: pool.submit(use_in_pool, how).result():
            assert heard(call, "train") == 0
            assert heard(call, "move", "make") == 2
            assert heard(call, "choose", "choose") == gpus
    assert heard(use.remote, "insist") == gpus
    if gpus:
        assert heard(use.options(gpu=0.25).remote, "insist", "move") == 0  # the card is a mock, so both fail
    print("all is well")
