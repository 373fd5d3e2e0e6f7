# Carries out a list of system calls without an interpreter. calls.py makes the list: one row per call.
#
#     for (row = rows; ; row++) {                                          // carry, next
#         result = syscall(row->number, row->arguments[0], ..., row->arguments[4]);
#         if (result >= 0 || row->tolerated & 1 << -result) continue;
#         write(REPORT_FD, row->report, row->length);                      // fail
#         exit_group(-result);
#     }
#
# r9 is the row. A system call preserves all registers but rax, rcx and r11.

        .intel_syntax noprefix

        # A row: calls.py, ROW.
        .equ    NUMBER, 0
        .equ    ARGUMENTS, 8
        .equ    TOLERATED, 48
        .equ    REPORT, 56
        .equ    LENGTH, 64
        .equ    ROW, 72

        .equ    REPORT_FD, 3
        .equ    WRITE, 1
        .equ    EXIT_GROUP, 231

program:                                        # the rows follow behind this code
        lea     r9, [rip + rows]
carry:
        mov     rax, [r9 + NUMBER]
        mov     rdi, [r9 + ARGUMENTS]
        mov     rsi, [r9 + ARGUMENTS + 8]
        mov     rdx, [r9 + ARGUMENTS + 16]
        mov     r10, [r9 + ARGUMENTS + 24]
        mov     r8, [r9 + ARGUMENTS + 32]
        syscall
        neg     rax                             # now the errno, if the call failed
        jz      next
        cmp     rax, 4095
        ja      next
        cmp     eax, 63                         # the mask has 64 bits
        ja      fail
        bt      qword ptr [r9 + TOLERATED], rax
        jc      next
fail:
        mov     r8d, eax
        mov     eax, WRITE
        mov     edi, REPORT_FD
        mov     rsi, [r9 + REPORT]
        mov     rdx, [r9 + LENGTH]
        syscall
        mov     edi, r8d
        mov     eax, EXIT_GROUP
        syscall
next:
        add     r9, ROW
        jmp     carry
        .balign 8
rows:
