package main

import (
	"os"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"
)

func init() { registerCommand((*app).manCommand) }

func (a *app) manCommand() *cobra.Command {
	return &cobra.Command{
		Use:    "man DIR",
		Short:  "Write man pages to a directory",
		Hidden: true,
		Args:   cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := os.MkdirAll(args[0], 0o755); err != nil {
				return output(err)
			}
			root := cmd.Root()
			// Help topics get no page of their own.
			root.Long += "\n\n" + urlsTopic().Long + "\n\n" + exitHelp
			prepareForMan(root)
			header := &doc.GenManHeader{Section: "1", Source: "dlm " + version().Version, Manual: "dlm manual"}
			return output(doc.GenManTree(root, header, args[0]))
		},
	}
}

// prepareForMan protects the layout of indented paragraphs, which the generator
// would reflow as Markdown.
func prepareForMan(cmd *cobra.Command) {
	cmd.DisableAutoGenTag = true
	paragraphs := strings.Split(cmd.Long, "\n\n")
	for i, p := range paragraphs {
		if strings.Contains("\n"+p, "\n  ") {
			paragraphs[i] = "```\n" + p + "\n```"
		}
	}
	cmd.Long = strings.Join(paragraphs, "\n\n")
	for _, sub := range cmd.Commands() {
		prepareForMan(sub)
	}
}
