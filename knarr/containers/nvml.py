"""A program that prints the UUID, name and minor number of each NVIDIA GPU, as JSON.

Its argument is the path of NVML's library. ``gpus.py`` runs it.
"""

import ctypes
import json
import sys
from contextlib import suppress

import pynvml


def main() -> None:
    rows = []
    failure = "NVML lists none"
    try:
        pynvml.nvmlLib = ctypes.CDLL(sys.argv[1])  # the linker may not search its directory
        pynvml.nvmlInit()
        count = pynvml.nvmlDeviceGetCount()
    except (OSError, pynvml.NVMLError) as err:
        sys.exit(f"NVML: {err}")
    for index in range(count):
        try:
            handle = pynvml.nvmlDeviceGetHandleByIndex(index)
            minor = index
            with suppress(pynvml.NVMLError_NotSupported, pynvml.NVMLError_FunctionNotFound):  # WSL has no such numbers
                minor = pynvml.nvmlDeviceGetMinorNumber(handle)
            rows.append((pynvml.nvmlDeviceGetUUID(handle), pynvml.nvmlDeviceGetName(handle), minor))
        except pynvml.NVMLError as err:  # this GPU has failed, or belongs to another tenant of the host
            failure = f"NVML: {err}"
    if not rows:
        sys.exit(failure)
    print(json.dumps(rows))


if __name__ == "__main__":
    main()
