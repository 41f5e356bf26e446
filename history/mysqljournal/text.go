package mysqljournal

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/go-dlm/dlm/history/internal/sqljournal"
)

// requestBytes is the size at which a statement or a request is closed. A request can reach
// twice as much, which is well below the default max_allowed_packet of any version.
const requestBytes = 1 << 20

// placeholder also matches quoted text, because a name can contain a $.
var placeholder = regexp.MustCompile("`[^`]*`|'[^']*'|\\$\\d+")

// bind writes the arguments into SQL. Bytes become hexadecimal, so that no character set changes their meaning.
func bind(text string, args []any) string {
	return placeholder.ReplaceAllStringFunc(text, func(match string) string {
		number, err := strconv.Atoi(match[1:])
		if err != nil {
			return match
		}
		if value, ok := args[number-1].([]byte); ok {
			return fmt.Sprintf("X'%x'", value)
		}
		return fmt.Sprintf("%d", args[number-1])
	})
}

// transaction returns the requests that run statements as one transaction.
func transaction(statements []sqljournal.Statement) (requests []string) {
	var request strings.Builder
	request.WriteString("START TRANSACTION")
	for len(statements) > 0 {
		if request.Len() < requestBytes {
			request.WriteString("; ")
		} else {
			requests = append(requests, request.String())
			request.Reset()
		}
		statements = writeStatement(&request, statements)
	}
	return append(requests, request.String()+"; COMMIT")
}

// writeStatement writes the first statement, and returns those that are left. Repeats of an
// INSERT become further rows, because the text of the merge is far longer than a row.
func writeStatement(request *strings.Builder, statements []sqljournal.Statement) []sqljournal.Statement {
	first := statements[0]
	head, rest, isInsert := strings.Cut(first.SQL, " VALUES (")
	if !isInsert {
		request.WriteString(bind(first.SQL, first.Args))
		return statements[1:]
	}
	row, tail, _ := strings.Cut(rest, ")")
	limit := request.Len() + requestBytes
	request.WriteString(head + " VALUES (" + bind(row, first.Args))
	for statements = statements[1:]; len(statements) > 0 && statements[0].SQL == first.SQL && request.Len() < limit; statements = statements[1:] {
		request.WriteString("), (" + bind(row, statements[0].Args))
	}
	request.WriteString(")" + tail)
	return statements
}
