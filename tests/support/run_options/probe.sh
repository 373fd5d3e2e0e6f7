# Prints what a container sees, as lines of SOURCE:TEXT, and then waits to be removed. It only reads.
PATH=/bin
echo "cwd:$(pwd -P)"
echo "umask:$(umask)"
echo "pid:$$"
for number in 0 1 2; do
    [ ! -t $number ] || echo "terminal:$number"
done
cd /proc/$$ || exit
tr '\0' '\n' <environ | sed 's/^/env:/'
grep -sH '' mountinfo cgroup limits status oom_score_adj /etc/hosts /etc/hostname /etc/resolv.conf
cd /proc/sys || exit
grep -sH '' kernel/hostname kernel/domainname kernel/shmmax kernel/msgmax kernel/shm_rmid_forced fs/mqueue/msg_max \
    net/core/somaxconn net/ipv4/ip_forward net/ipv4/ip_unprivileged_port_start net/ipv4/ping_group_range
cd /sys/fs/cgroup || exit
grep -sH '' cpu/cpu.shares cpu/cpu.cfs_*_us cpuset/cpuset.cpus cpuset/cpuset.mems pids/pids.max devices/devices.list \
    memory/memory.limit_in_bytes memory/memory.memsw.limit_in_bytes memory/memory.soft_limit_in_bytes \
    memory/memory.swappiness memory/memory.oom_control \
    cpu.weight cpu.max cpuset.cpus cpuset.mems pids.max memory.max memory.swap.max memory.low
stat -c 'file:%n %A %u:%g %t,%T' / /.dockerenv /dev /dev/* /dev/more/* /other /etc/host* /etc/resolv.conf /etc/mtab \
    /data /data/* /srv /srv/* /srv/inner/* /tmp /tmp/* /run /run/* /new /new/* /new/deep/* 2>/dev/null
ip -o address | sed 's/^/address:/'
ip -o link | sed 's/^/link:/'
ip route | sed 's/^/route:/'
echo end:
exec sleep 600
