package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"slices"
	"strings"
)

// switchVariable is the environment variable that names the active mutant. Its name
// lacks the prefix DLM_, which tests remove from the environment of their children.
const switchVariable = "PLANTED_BUG"

// addSwitches returns a Go file with the mutants behind run-time switches, and the
// names of those mutants. It leaves out the ones that change more than a function's body.
//
// Each mutant gets a copy of its function. The original calls that copy if the switch is on.
func addSwitches(source string, mutants []mutant) (switched string, names []string) {
	file, err := parser.ParseFile(token.NewFileSet(), "", source, parser.SkipObjectResolution)
	if err != nil {
		return source, nil
	}
	offset := func(p token.Pos) int { return int(p - file.FileStart) }
	text := func(n ast.Node) string { return source[offset(n.Pos()):offset(n.End())] }
	// No insertion has a line break, so line numbers stay true.
	insertions := map[int]string{offset(file.Name.End()): `; import mutantos "os"`}
	var copies strings.Builder
	for _, m := range mutants {
		for _, decl := range file.Decls {
			f, ok := decl.(*ast.FuncDecl)
			if !ok || f.Body == nil {
				continue
			}
			body, ok := m.mutatedBody(source, offset(f.Body.Pos()), offset(f.Body.End()))
			if !ok {
				continue
			}
			id := fmt.Sprintf("mutant%x", m.name)
			signature, call := forward(f, id, text)
			insertions[offset(f.Body.Lbrace)+1] += fmt.Sprintf("if %sOn { %s }; ", id, call)
			fmt.Fprintf(&copies, "\nvar %sOn = mutantos.Getenv(%q) == %q\n\n%s %s\n", id, switchVariable, m.name, signature, body)
			names = append(names, m.name)
		}
	}
	if len(names) == 0 {
		return source, nil
	}
	switched = source
	for _, at := range slices.Backward(slices.Sorted(maps.Keys(insertions))) {
		switched = switched[:at] + insertions[at] + switched[at:]
	}
	return switched + copies.String(), names
}

// mutatedBody returns the mutated form of the function body source[start:end]. It
// reports false unless a copy of the function with that body has the mutant's whole effect.
func (m mutant) mutatedBody(source string, start, end int) (string, bool) {
	rest, sameBefore := strings.CutPrefix(strings.Replace(source, m.old, m.new, 1), source[:start])
	body, sameAfter := strings.CutSuffix(rest, source[end:])
	// recover has no effect in a function that a deferred one calls.
	if !sameBefore || !sameAfter || body == source[start:end] || strings.Contains(body, "recover()") {
		return "", false
	}
	_, err := parser.ParseExpr("func() " + body)
	return body, err == nil
}

// forward returns the signature of a copy of f, and statements with which f returns
// through that copy. The copy lacks the parameters that have no name.
func forward(f *ast.FuncDecl, name string, text func(ast.Node) string) (signature, call string) {
	signature, call = "func "+name, name
	if _, receiver := namedFields(f.Recv, text); receiver != "" {
		signature, call = "func "+text(f.Recv)+" "+name, receiver+"."+name
	}
	if params, args := namedFields(f.Type.TypeParams, text); args != "" {
		signature, call = signature+"["+params+"]", call+"["+args+"]"
	}
	params, args := namedFields(f.Type.Params, text)
	signature, call = signature+"("+params+")", call+"("+args+")"
	if f.Type.Results == nil {
		return signature, call + "; return"
	}
	return signature + " " + text(f.Type.Results), "return " + call
}

// namedFields returns the fields that have a name, as parameters and as arguments.
func namedFields(list *ast.FieldList, text func(ast.Node) string) (params, args string) {
	if list == nil {
		return "", ""
	}
	var declared, passed []string
	for _, field := range list.List {
		for _, name := range field.Names {
			if name.Name == "_" {
				continue
			}
			arg := name.Name
			if _, variadic := field.Type.(*ast.Ellipsis); variadic {
				arg += "..."
			}
			declared, passed = append(declared, name.Name+" "+text(field.Type)), append(passed, arg)
		}
	}
	return strings.Join(declared, ", "), strings.Join(passed, ", ")
}
