#!/bin/sh
# report BEHAVIOR PORT [ARGUMENT...]: print what the container sees, and then behave as requested.
behavior=$1 port=$2
shift 2

report() {
    printf 'argument %s\n' "$@"
    echo "identity $(id) in $PWD on $(hostname), umask $(umask), OOM score $(cat /proc/self/oom_score_adj)"
    tr '\0\n' '\n~' </proc/$$/environ | sed 's/^/variable /' | sort
    grep -E '^(CapEff|CapBnd|NoNewPrivs|Seccomp):' /proc/self/status
    grep -sH '' /etc/hosts /etc/resolv.conf /proc/sys/net/ipv4/ip_local_port_range
    for limit in memory/memory.limit_in_bytes cpu/cpu.shares cpu/cpu.cfs_quota_us memory.max cpu.weight cpu.max; do
        [ ! -e /sys/fs/cgroup/$limit ] || { read -r value </sys/fs/cgroup/$limit && echo "limit $limit $value"; }
    done
    awk '{ print "mount", $2, $3, substr($4, 1, 2) }' /proc/self/mounts | sort
    volumes=$(awk '$2 !~ "^/($|proc|sys|dev|bin|lib|usr|state|watch)" { print $2 }' /proc/self/mounts)
    # shellcheck disable=SC2086
    {
        find $volumes -maxdepth 4 -exec stat -c 'file %N %F %a %u:%g' {} +
        find $volumes -maxdepth 4 -type f ! -name '*token' ! -path '/etc/hosts' ! -path '/etc/resolv.conf' \
            -exec grep -H '' {} +
    } 2>&1 | sort -u
}

serve() {
    read -r seen 2>/dev/null </watch/generation
    while :; do
        sleep 1 &
        wait $!
        read -r generation 2>/dev/null </watch/generation
        [ "$generation" != "$seen" ] || continue
        seen=$generation
        sleep 1 # the kubelet updates one volume after the other
        [ "$generation" != exit ] || exit 5
        report "again"
    done
}

[ "$behavior" = stubborn ] || trap 'exit 7' TERM
[ "$port" = 0 ] || httpd -f -p "$port" -h /www &
[ "$behavior" = quiet ] || report "$@" 2>&1
case $behavior in
    exit-*) exit "${behavior#exit-}" ;;
    message) echo "the last message" >/dev/termination-log; echo "another one" >/tmp/message; exit 2 ;;
    fail-once) [ -e "/state/$1" ] || { : >"/state/$1"; exit 3; } ;;
    fail-on-first-image) [ -e /second ] || exit 4; serve ;;
    write) for volume in /v/*; do echo written >"$volume/new" && chmod 770 "$volume"; done 2>/dev/null; exit 0 ;;
    *) serve ;;
esac
