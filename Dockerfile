# An image with knarr. docs/test/ci.md says what its containers can do with which rights.
#
#     docker build -t knarr .                      # or: ctl image build -t knarr .
#     docker run -d --privileged --name knarr knarr
ARG BASE=python:3.15-slim
FROM $BASE

RUN command -v newuidmap && command -v setcap && command -v curl || { \
    apt-get update && apt-get install -y --no-install-recommends uidmap libcap2-bin curl && rm -rf /var/lib/apt/lists; }

# The user for a cluster without root. Its further ids are below 65536, since a rootless engine has no others.
RUN echo knarr:x:1000:1000::/home/knarr:/bin/sh >> /etc/passwd && echo knarr:x:1000: >> /etc/group && \
    for file in /etc/subuid /etc/subgid; do printf 'knarr:1:999\nknarr:1001:64535\n' >> $file; done && \
    mkdir -p /home/knarr && chown 1000:1000 /home/knarr

# As setuid programs these two would need CAP_SYS_ADMIN, which only privileged containers have.
RUN chmod u-s /usr/bin/newuidmap /usr/bin/newgidmap && \
    setcap cap_setuid=ep /usr/bin/newuidmap cap_setgid=ep /usr/bin/newgidmap

RUN --mount=type=bind,target=/src,rw python3 -m pip install --no-cache-dir /src

# Overlayfs cannot write into another overlayfs, so the state directories of root and of the user are volumes.
VOLUME /var/lib/knarr /home/knarr

# The shell stays as process 1: it reaps orphans, and stops the cluster at 'docker stop'.
CMD ["sh", "-c", "trap 'ctl down; exit' INT TERM; ctl up || exit; sleep infinity & wait"]
