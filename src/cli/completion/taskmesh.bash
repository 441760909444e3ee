# bash completion for taskmesh: queries the program, so the candidates match the installed version.
_taskmesh() {
  local line=${COMP_LINE:0:COMP_POINT} words=() current prefix value rest flag
  COMPREPLY=()
  # The typed words are passed on verbatim and never evaluated.
  read -ra words <<< "$line"
  [[ $line == *[[:space:]] ]] && words+=("")
  current=${words[${#words[@]} - 1]}
  # Bash splits words at = and :, and replaces only the last part.
  prefix=${current%"${current##*[=:]}"}
  while IFS=$'\t' read -r value rest; do
    case $value in
      :files | :folders)
        flag=-f
        [[ $value == :folders ]] && flag=-d
        compopt -o filenames 2> /dev/null
        while read -r value; do
          COMPREPLY+=("$value")
        done < <(compgen "$flag" -- "${current#"$prefix"}")
        ;;
      ?*)
        value=${value#"$prefix"}
        # Quote special characters, so that the shell never runs a name as a command.
        [[ $value == *[^[:alnum:]_.:/@%+=,[\]-]* ]] && printf -v value %q "$value"
        COMPREPLY+=("$value")
        ;;
    esac
  done < <(taskmesh completion answer -- "${words[@]:1}" 2> /dev/null)
}
complete -F _taskmesh taskmesh
