#include "textflag.h"

// installClockOffset wraps the clock_gettime that the runtime calls.
TEXT ·installClockOffset(SB), NOSPLIT, $0-0
	MOVQ runtime·vdsoClockgettimeSym(SB), AX
	MOVQ AX, ·clockOriginal(SB)
	LEAQ gettime<>(SB), AX
	MOVQ AX, runtime·vdsoClockgettimeSym(SB)
	RET

// gettime uses the C calling convention: DI is the clock, SI the result.
TEXT gettime<>(SB), NOSPLIT|NOFRAME, $0-0
	MOVQ  ·clockOriginal(SB), AX
	TESTL DI, DI // CLOCK_REALTIME is 0
	JEQ   wall
	JMP   AX

wall:
	PUSHQ SI // also aligns the stack
	CALL  AX
	POPQ  SI
	MOVQ  ·clockShared(SB), DI
	MOVQ  0(DI), CX
	ADDQ  CX, 0(SI)
	CMPQ  CX, 8(DI)
	JEQ   done
	MOVQ  CX, 8(DI)

done:
	RET
