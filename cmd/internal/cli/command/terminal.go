package command

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/term"
)

// IsTerminal reports whether w is a terminal.
func IsTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// Confirm prompts the user to confirm an irreversible change. The prompt is skipped if the user
// passed --yes.
func (inv *Invocation) Confirm(ctx context.Context, yes bool, question string) error {
	if yes {
		return nil
	}
	if !inv.IsInteractive() {
		return Usagef("%s Cannot prompt because standard input is not a terminal: confirm with --yes", question)
	}
	if _, err := fmt.Fprintf(inv.Stderr, "%s Type yes to continue: ", question); err != nil {
		return Localf("write prompt: %w", err)
	}

	typed := make(chan string, 1)
	go func() { // a read from a terminal cannot be canceled
		line, _ := bufio.NewReader(inv.Stdin).ReadString('\n') // anything but yes declines
		typed <- line
	}()

	var answer string
	select {
	case answer = <-typed:
	case <-ctx.Done():
	}

	if strings.TrimSpace(answer) != "yes" {
		return Localf("not confirmed; nothing was changed")
	}
	return nil
}

// IsInteractive reports whether standard input is a terminal.
func (inv *Invocation) IsInteractive() bool {
	if inv.AtTerminal {
		return true
	}
	f, ok := inv.Stdin.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}
