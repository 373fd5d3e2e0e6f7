// Carries out a list of system calls without an interpreter. calls.py makes the list: one row per call.
// calls.x86_64.S has the same in C.
//
// x9 is the row. A system call preserves all registers but x0.

        // A row: calls.py, ROW.
        .equ    NUMBER, 0
        .equ    ARGUMENTS, 8
        .equ    TOLERATED, 48
        .equ    REPORT, 56
        .equ    ROW, 72

        .equ    REPORT_FD, 3
        .equ    WRITE, 64
        .equ    EXIT_GROUP, 94

program:                                        // the rows follow behind this code
        adr     x9, rows
carry:
        ldp     x8, x0, [x9, NUMBER]
        ldp     x1, x2, [x9, ARGUMENTS + 8]
        ldp     x3, x4, [x9, ARGUMENTS + 24]
        svc     0
        negs    x0, x0                          // now the errno, if the call failed
        b.eq    next
        cmp     x0, 4095
        b.hi    next
        cmp     x0, 63                          // the mask has 64 bits
        b.hi    fail
        ldr     x1, [x9, TOLERATED]
        lsr     x1, x1, x0
        tbnz    x1, 0, next
fail:
        mov     x10, x0
        mov     x8, WRITE
        mov     x0, REPORT_FD
        ldp     x1, x2, [x9, REPORT]            // and its length
        svc     0
        mov     x0, x10
        mov     x8, EXIT_GROUP
        svc     0
next:
        add     x9, x9, ROW
        b       carry
        .balign 8
rows:
