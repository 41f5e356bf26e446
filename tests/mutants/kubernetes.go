package main

var kubernetesMutants = []mutant{
	{
		name: "kubernetes/update-without-uid",
		file: "backends/kubelock/lease.go",
		old:  "r.Labels[prefixLabel] = prefix",
		new:  `r.Labels[prefixLabel], r.UID = prefix, ""`,
		pkg:  "./backends/kubelock", test: "^TestWritesSendTheirConditions$",
	},
	{
		name: "kubernetes/edited-record-keeps-its-age",
		file: "backends/kubelock/lease.go",
		old:  "if ownsRecord && entry.Manager",
		new:  "if _ = ownsRecord; entry.Manager",
		pkg:  "./backends/kubelock", test: "^TestWritten$",
	},
	{
		name: "kubernetes/proxy-date-trusted",
		file: "backends/kubelock/request.go",
		old:  ` || header.Get("Server") != ""`,
		new:  "",
		pkg:  "./backends/kubelock", test: "^TestOnlyTheServersDateCounts$",
	},
}
