{{- /* Helm renders the files in reverse order of their names, so the checks come before any other use of the values. */}}
{{- include "meshkit.checks" . }}
{{- include "meshkit.checkFixed" . }}
