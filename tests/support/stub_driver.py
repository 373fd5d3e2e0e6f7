"""A stub of NVIDIA's driver, for hosts without a GPU: ``StubDriver(directory).install(computer.pid, "ubuntu")``.

Its device nodes are copies of /dev/zero and /dev/full. Like the real one, its NVML lists only the GPUs whose nodes it
can open, so ``nvidia-smi`` prints exactly the GPUs that a container has. It needs ``cc``, and root to install it.
"""

import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

VERSION = "580.65.06"
PRODUCT = "NVIDIA Stub 4090"
LAYOUTS = ("debian", "ubuntu", "wsl", "rented", "amd")
LIBRARIES = f"/usr/lib/{os.uname().machine}-linux-gnu"
RENDER_GROUP = 993

_CUDA = r"""
#include <fcntl.h>
const char *stubVersion(void) { return VERSION; }
int cuInit(unsigned flags) { return open("/dev/nvidia-uvm", O_RDWR) < 0 && open("/dev/dxg", O_RDWR) < 0 ? 999 : 0; }
"""
_NVML = r"""
#include <fcntl.h>
#include <stdio.h>
#include <unistd.h>
static long minors[16];
static unsigned count;
static int wsl;
static int opens(const char *path) { int fd = open(path, O_RDWR); return fd >= 0 && !close(fd); }
int nvmlInitWithFlags(unsigned flags) {
    char path[32];
    count = wsl = opens("/dev/dxg");
    if (wsl) return 0;
    if (!opens("/dev/nvidiactl")) return 9;
    for (int minor = 0; minor < 16; minor++) {
        sprintf(path, "/dev/nvidia%d", minor);
        if (opens(path)) minors[count++] = minor;
    }
    return 0;
}
int nvmlInit_v2(void) { return nvmlInitWithFlags(0); }
int nvmlShutdown(void) { return 0; }
const char *nvmlErrorString(int code) { return "stub error"; }
int nvmlSystemGetDriverVersion(char *text, unsigned size) { snprintf(text, size, VERSION); return 0; }
int nvmlDeviceGetCount_v2(unsigned *result) { *result = count; return 0; }
int nvmlDeviceGetHandleByIndex_v2(unsigned index, long **gpu) { *gpu = minors + index; return index < count ? 0 : 2; }
int nvmlDeviceGetMinorNumber(long *gpu, unsigned *minor) { *minor = *gpu; return wsl ? 3 : 0; }
int nvmlDeviceGetName(long *gpu, char *text, unsigned size) { snprintf(text, size, PRODUCT); return 0; }
int nvmlDeviceGetUUID(long *gpu, char *text, unsigned size) {
    snprintf(text, size, "GPU-00000000-0000-0000-0000-%012ld", *gpu);
    return 0;
}
"""
_SMI = r"""
#include <dlfcn.h>
#include <stdio.h>
#define CALL(name, ...) ((int (*)())dlsym(nvml, name))(__VA_ARGS__)
int main(void) {
    void *nvml = dlopen("libnvidia-ml.so.1", RTLD_NOW), *gpu;
    char uuid[96];
    unsigned count;
    if (!nvml) return puts(dlerror()), 12;
    if (CALL("nvmlInit_v2")) return puts("NVIDIA-SMI has failed"), 9;
    CALL("nvmlDeviceGetCount_v2", &count);
    for (unsigned index = 0; index < count; index++) {
        CALL("nvmlDeviceGetHandleByIndex_v2", index, &gpu);
        CALL("nvmlDeviceGetUUID", gpu, uuid, sizeof uuid);
        printf("GPU %u: " PRODUCT " (UUID: %s)\n", index, uuid);
    }
}
"""
_PROBE = r"""
#include <dlfcn.h>
#include <stdio.h>
int main(void) {
    void *cuda = dlopen("libcuda.so.1", RTLD_NOW);
    if (!cuda) return puts(dlerror()), 1;
    int code = ((int (*)(unsigned))dlsym(cuda, "cuInit"))(0);
    printf("cuInit %d with %s\n", code, ((const char *(*)(void))dlsym(cuda, "stubVersion"))());
    return code != 0;
}
"""
_PREPARE = """
if [ ! -e /dev/.stub ]; then
    mount -t tmpfs stub {scratch}; cd {scratch}; mkdir dev usr usr-work
    mount -t tmpfs -o mode=755 dev dev; cp -ax /dev/. dev; touch dev/.stub
    for name in pts shm mqueue net; do ! mountpoint -q /dev/$name || mount --rbind /dev/$name dev/$name; done
    mount --move dev /dev
    for name in lib bin; do
        mkdir usr/$name usr-work/$name
        mount -t overlay -o lowerdir=/usr/$name,upperdir=$PWD/usr/$name,workdir=$PWD/usr-work/$name stub /usr/$name
    done
fi
for path in $(cat /dev/.stub); do ! mountpoint -q $path || umount -l $path; rm -rf $path; done; : >/dev/.stub
add() {{ mkdir -p "${{1%/*}}"; echo "$1" >>/dev/.stub; }}
node() {{ add /dev/$1; mknod -m ${{3:-666}} /dev/$1 c 1 ${{2:-5}}; }}
copy() {{ add $2; cp {directory}/$1 $2; }}
link() {{ add $2; ln -s $1 $2; }}
bind() {{ add $2; touch $2; mount --bind -o ro {directory}/$1 $2; }}
"""


def uuid_of(minor: int) -> str:
    """The UUID of the GPU /dev/nvidia``minor``. On WSL, the minor number is 0."""
    return f"GPU-00000000-0000-0000-0000-{minor:012}"


class StubDriver:
    """Compiles the driver into ``directory``, which the host's user must be able to reach.

    ``probe`` is a program for images. It loads libcuda.so.1, and prints "cuInit 0 with VERSION" if CUDA would work.
    """

    def __init__(self, directory: Path, version: str = VERSION) -> None:
        self.directory = directory
        self.version = version
        self.probe = directory / "cuda-probe"
        (directory / "scratch").mkdir(parents=True)
        self._compile(_CUDA, "libcuda", "-shared", "-fPIC", "-Wl,-soname,libcuda.so.1")
        self._compile(_NVML, "libnvidia-ml", "-shared", "-fPIC", "-Wl,-soname,libnvidia-ml.so.1")
        self._compile(_SMI, "nvidia-smi")
        self._compile(_PROBE, self.probe.name)

    def _compile(self, source: str, name: str, *flags: str) -> None:
        macros = [f'-DVERSION="{self.version}"', f'-DPRODUCT="{PRODUCT}"']
        command = ["cc", "-w", "-std=gnu11", *macros, *flags, "-x", "c", "-", "-o", self.directory / name]
        subprocess.run(command, input=source, text=True, check=True)

    def install(self, pid: int, layout: str = "ubuntu", minors: Sequence[int] = (0, 1), has_uvm: bool = True) -> None:
        """Lay the driver out in the mount namespace of the process ``pid``, in place of any earlier stub.

        Make the first call before the cluster starts. A rented container has only /dev/nvidia5, and WSL has one GPU.
        A running rootless cluster does not see the mounts of the layout "rented".
        """
        assert not Path(f"/proc/{pid}/ns/mnt").samefile("/proc/self/ns/mnt"), "this would change the real host"
        script = self.script(layout, minors, has_uvm)
        subprocess.run(["nsenter", "-t", str(pid), "-m", "sh", "-ec", script], check=True)

    def script(self, layout: str, minors: Sequence[int] = (0, 1), has_uvm: bool = True) -> str:
        """The shell script that :meth:`install` runs. Run it only in a disposable mount namespace."""
        assert layout in LAYOUTS
        lines = [_PREPARE.format(scratch=self.directory / "scratch", directory=self.directory)]
        if layout == "amd":
            lines += ["node kfd", *(f"node dri/renderD{128 + minor} 7" for minor in minors)]
            return "\n".join([*lines, f"chgrp {RENDER_GROUP} /dev/kfd /dev/dri/renderD*"])
        if layout == "wsl":
            lines += [f"copy {name} /usr/lib/wsl/lib/{name}.so.1" for name in ("libcuda", "libnvidia-ml")]
            lines += [
                "copy nvidia-smi /usr/lib/wsl/lib/nvidia-smi",
                "copy libcuda /usr/lib/wsl/drivers/nv/libcuda.so.1.1",
            ]
            return "\n".join([*lines, "node dxg"])
        lines += ["node nvidiactl", *(["node nvidia-uvm", "node nvidia-uvm-tools"] if has_uvm else [])]
        lines += [f"node nvidia{minor} 7" for minor in ((5,) if layout == "rented" else minors)]
        place = "bind" if layout == "rented" else "copy"
        directory = f"{LIBRARIES}/nvidia/current" if layout == "debian" else LIBRARIES
        for name in ("libcuda", "libnvidia-ml"):
            lines.append(f"{place} {name} {directory}/{name}.so.{self.version}")
            lines.append(f"link {directory}/{name}.so.{self.version} {LIBRARIES}/{name}.so.1")
            if layout == "rented":  # the mount point of another host's driver, which was committed to the image
                lines.append(f"add {directory}/{name}.so.999.1; touch {directory}/{name}.so.999.1")
        if layout == "debian":
            lines.append("copy nvidia-smi /usr/lib/nvidia/current/nvidia-smi")
            lines.append("link /usr/lib/nvidia/current/nvidia-smi /usr/bin/nvidia-smi")
        else:
            lines.append(f"{place} nvidia-smi /usr/bin/nvidia-smi")
        return "\n".join(lines)
