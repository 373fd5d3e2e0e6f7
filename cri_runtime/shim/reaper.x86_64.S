# The init of a container that asked for one: reaper.py. ebx is the container's program.
#
#             prctl(PR_SET_NAME, argv[0]);         // the kernel has named this process after a descriptor
#             program = fork();                    // in the child: goto child; on error: goto gone
#             close(3);                            // the socket to the supervisor
#     wait:   signal = sigtimedwait(all signals);
#             if (signal != SIGCHLD) { kill(program, signal); goto wait; }
#     reap:   pid = wait4(-1, &status, WNOHANG);
#             if (pid <= 0) goto wait;             // no other child has ended
#             if (pid != program) goto reap;       // it was an orphan
#             exit(killed by a signal ? 128 + signal : exit code);
#     gone:   exit(errno);
#     child:  setpgid(0, 0);
#             ioctl(0, TIOCSPGRP, getpid());       // the foreground of the terminal, if there is one
#             // continue behind this code, with the calls that reaper.py was given

        .intel_syntax noprefix

        .equ    CLOSE, 3
        .equ    IOCTL, 16
        .equ    GETPID, 39
        .equ    FORK, 57
        .equ    WAIT4, 61
        .equ    KILL, 62
        .equ    SETPGID, 109
        .equ    RT_SIGTIMEDWAIT, 128
        .equ    PRCTL, 157
        .equ    EXIT_GROUP, 231
        .equ    PR_SET_NAME, 15
        .equ    SIGCHLD, 17
        .equ    TIOCSPGRP, 0x5410
        .equ    WNOHANG, 1

        # On the stack: the status of an ended child, and the set of all signals.
        .equ    STATUS, 0
        .equ    SIGNALS, 8

        mov     edi, PR_SET_NAME
        mov     rsi, [rsp + 8]                  # argv[0]
        mov     eax, PRCTL
        syscall
        mov     eax, FORK
        syscall
        test    eax, eax
        jz      child
        js      gone
        mov     ebx, eax
        mov     edi, 3
        mov     eax, CLOSE
        syscall
        sub     rsp, 16
        mov     qword ptr [rsp + SIGNALS], -1
wait:
        lea     rdi, [rsp + SIGNALS]
        xor     esi, esi
        xor     edx, edx
        mov     r10d, 8                         # the size of the set
        mov     eax, RT_SIGTIMEDWAIT
        syscall
        cmp     eax, SIGCHLD
        je      reap
        test    eax, eax
        jle     wait                            # interrupted
        mov     edi, ebx
        mov     esi, eax
        mov     eax, KILL
        syscall
        jmp     wait
reap:
        mov     edi, -1
        lea     rsi, [rsp + STATUS]
        mov     edx, WNOHANG
        xor     r10d, r10d
        mov     eax, WAIT4
        syscall
        test    eax, eax
        jle     wait
        cmp     eax, ebx
        jne     reap
        mov     eax, [rsp + STATUS]
        mov     edi, eax
        and     edi, 127                        # the signal that killed it
        jz      exited
        add     edi, 128
        jmp     end
exited:
        movzx   edi, ah                         # the exit code: bits 8 to 15
        jmp     end
gone:
        mov     edi, eax
        neg     edi
end:
        mov     eax, EXIT_GROUP
        syscall
child:
        xor     edi, edi
        xor     esi, esi
        mov     eax, SETPGID
        syscall
        mov     eax, GETPID
        syscall
        push    rax
        xor     edi, edi
        mov     esi, TIOCSPGRP
        mov     rdx, rsp
        mov     eax, IOCTL
        syscall
