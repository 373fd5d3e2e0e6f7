"""The programs of ``make test-gpu``: ``python gpu_workloads.py kernel|training SECONDS``.

Each prints a line of JSON with its speed and its device. They run on the host and in containers, also with an older
Python that has PyTorch, so they import nothing of knarr.
"""

import ctypes
import json
import sys
import time
from collections.abc import Callable

THREADS, BLOCK, ROUNDS = 1 << 20, 256, 2000
FACTOR, INCREMENT = 1664525, 1013904223
PTX = f"""
.version 6.0
.target sm_50
.address_size 64
.visible .entry scramble(.param .u64 output, .param .u32 rounds)
{{
    .reg .u32 %block, %size, %thread, %index, %value, %left;
    .reg .u64 %address, %offset;
    .reg .pred %more;
    ld.param.u64 %address, [output];
    ld.param.u32 %left, [rounds];
    mov.u32 %block, %ctaid.x;
    mov.u32 %size, %ntid.x;
    mov.u32 %thread, %tid.x;
    mad.lo.u32 %index, %block, %size, %thread;
    mov.u32 %value, %index;
AGAIN:
    mad.lo.u32 %value, %value, {FACTOR}, {INCREMENT};
    sub.u32 %left, %left, 1;
    setp.ne.u32 %more, %left, 0;
    @%more bra AGAIN;
    cvta.to.global.u64 %address, %address;
    mul.wide.u32 %offset, %index, 4;
    add.u64 %address, %address, %offset;
    st.global.u32 [%address], %value;
    ret;
}}
"""
"""A kernel in which each thread runs a linear congruential generator from its index. The driver compiles it."""
LOADERS = 8


def rate_of(step: Callable[[], object], seconds: float) -> float:
    """Return how many times per second ``step`` runs, after a quarter of that time to warm up."""
    for duration in (seconds / 4, seconds):
        started = time.monotonic()
        count = 0
        while not count or time.monotonic() - started < duration:
            step()
            count += 1
    return count / (time.monotonic() - started)


def kernel(seconds: float) -> tuple[float, str]:
    """Launch the kernel repeatedly through libcuda, and check its results."""
    cuda = ctypes.CDLL("libcuda.so.1")

    def call(name: str, *arguments: object) -> None:
        if code := getattr(cuda, name)(*arguments):
            sys.exit(f"{name} failed with CUDA error {code}")

    device = ctypes.c_int()
    context, module, function = ctypes.c_void_p(), ctypes.c_void_p(), ctypes.c_void_p()
    product = ctypes.create_string_buffer(256)
    output = ctypes.c_uint64()
    rounds = ctypes.c_uint32(ROUNDS)
    results = (ctypes.c_uint32 * THREADS)()
    size = ctypes.c_size_t(ctypes.sizeof(results))
    call("cuInit", 0)
    call("cuDeviceGet", ctypes.byref(device), 0)
    call("cuDeviceGetName", product, len(product), device)
    call("cuDevicePrimaryCtxRetain", ctypes.byref(context), device)
    call("cuCtxSetCurrent", context)
    call("cuModuleLoadData", ctypes.byref(module), PTX.encode())
    call("cuModuleGetFunction", ctypes.byref(function), module, b"scramble")
    call("cuMemAlloc_v2", ctypes.byref(output), size)
    parameters = (ctypes.c_void_p * 2)(ctypes.addressof(output), ctypes.addressof(rounds))

    def launch() -> None:
        call("cuLaunchKernel", function, THREADS // BLOCK, 1, 1, BLOCK, 1, 1, 0, None, parameters, None)
        call("cuCtxSynchronize")

    rate = rate_of(launch, seconds)
    call("cuMemcpyDtoH_v2", results, output, size)
    for index in (0, 1, BLOCK, THREADS - 1):
        expected = index
        for _ in range(ROUNDS):
            expected = (expected * FACTOR + INCREMENT) % (1 << 32)
        if results[index] != expected:
            sys.exit(f"thread {index} of the kernel computed {results[index]} instead of {expected}")
    return rate, product.value.decode()


def training(seconds: float) -> tuple[float, str]:
    """Train a small network on random images, which the loader processes pass through /dev/shm."""
    import torch

    class Images(torch.utils.data.IterableDataset):
        def __iter__(self):
            while True:
                yield torch.rand(3, 128, 128), torch.randint(10, ())

    batches = iter(torch.utils.data.DataLoader(Images(), 64, num_workers=LOADERS, multiprocessing_context="fork"))
    device = "cuda" if torch.version.cuda else "cpu"  # a build for CUDA must not fall back to the CPU
    layers = torch.nn.Conv2d(3, 32, 4, 4), torch.nn.ReLU(), torch.nn.Flatten(), torch.nn.Linear(32**3, 10)
    model = torch.nn.Sequential(*layers).to(device)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.001)

    def step() -> float:
        images, labels = next(batches)
        loss = torch.nn.functional.cross_entropy(model(images.to(device)), labels.to(device))
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        return loss.item()

    step()  # the first step loads the libraries
    return rate_of(step, seconds), torch.cuda.get_device_name() if device == "cuda" else "the CPU: PyTorch has no CUDA"


if __name__ == "__main__":
    print(json.dumps({"kernel": kernel, "training": training}[sys.argv[1]](float(sys.argv[2]))))
