#compdef taskmesh
# zsh completion for taskmesh: queries the program, so the candidates match the installed version.
_taskmesh() {
  local candidate value description
  local -a candidates found
  # The typed words are passed on unquoted and never evaluated.
  candidates=("${(@f)$(taskmesh completion answer -- "${(@Q)words[2,CURRENT]}" 2> /dev/null)}")
  for candidate in $candidates; do
    value=${candidate%%$'\t'*}
    description=${candidate#*$'\t'}
    case $value in
      :files)
        compset -P '-*='
        _files
        return
        ;;
      :folders)
        compset -P '-*='
        _files -/
        return
        ;;
      ?*) found+=("${value//:/\\:}${description:+:$description}") ;;
    esac
  done
  _describe taskmesh found
}

# When autoloaded from $fpath, this file is the completion function. When sourced, it registers the function.
if [[ ${funcstack[1]} == _taskmesh ]]; then
  _taskmesh "$@"
else
  (( ${+functions[compdef]} )) || { autoload -Uz compinit && compinit; }
  compdef _taskmesh taskmesh
fi
