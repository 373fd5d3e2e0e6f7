// The init of a container that asked for one: reaper.py. reaper.x86_64.S has the same in C. w19 is the container's
// program.

        .equ    IOCTL, 29
        .equ    CLOSE, 57
        .equ    EXIT_GROUP, 94
        .equ    KILL, 129
        .equ    RT_SIGTIMEDWAIT, 137
        .equ    SETPGID, 154
        .equ    PRCTL, 167
        .equ    GETPID, 172
        .equ    CLONE, 220
        .equ    WAIT4, 260
        .equ    PR_SET_NAME, 15
        .equ    SIGCHLD, 17
        .equ    TIOCSPGRP, 0x5410
        .equ    WNOHANG, 1

        // On the stack: the status of an ended child, and the set of all signals.
        .equ    STATUS, 0
        .equ    SIGNALS, 8

        mov     x0, PR_SET_NAME
        ldr     x1, [sp, 8]                     // argv[0]
        mov     x8, PRCTL
        svc     0
        mov     x0, SIGCHLD                     // this machine has no fork
        mov     x1, 0
        mov     x2, 0
        mov     x3, 0
        mov     x4, 0
        mov     x8, CLONE
        svc     0
        cbz     x0, child
        tbnz    x0, 63, gone
        mov     w19, w0
        mov     x0, 3
        mov     x8, CLOSE
        svc     0
        sub     sp, sp, 16
        mov     x0, -1
        str     x0, [sp, SIGNALS]
wait:
        add     x0, sp, SIGNALS
        mov     x1, 0
        mov     x2, 0
        mov     x3, 8                           // the size of the set
        mov     x8, RT_SIGTIMEDWAIT
        svc     0
        cmp     w0, SIGCHLD
        b.eq    reap
        cmp     w0, 0
        b.le    wait                            // interrupted
        mov     w1, w0
        mov     w0, w19
        mov     x8, KILL
        svc     0
        b       wait
reap:
        mov     x0, -1
        add     x1, sp, STATUS
        mov     x2, WNOHANG
        mov     x3, 0
        mov     x8, WAIT4
        svc     0
        cmp     w0, 0
        b.le    wait
        cmp     w0, w19
        b.ne    reap
        ldr     w1, [sp, STATUS]
        ands    w0, w1, 127                     // the signal that killed it
        b.eq    exited
        add     w0, w0, 128
        b       end
exited:
        ubfx    w0, w1, 8, 8                    // the exit code: bits 8 to 15
        b       end
gone:
        neg     x0, x0
end:
        mov     x8, EXIT_GROUP
        svc     0
child:
        mov     x0, 0
        mov     x1, 0
        mov     x8, SETPGID
        svc     0
        mov     x8, GETPID
        svc     0
        sub     sp, sp, 16
        str     w0, [sp]
        mov     x0, 0
        mov     x1, TIOCSPGRP
        mov     x2, sp
        mov     x8, IOCTL
        svc     0
