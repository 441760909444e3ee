# fish completion for taskmesh: queries the program, so the candidates match the installed version.
function __taskmesh_complete
    set -l current (commandline -ct)
    set -l before (commandline -opc)
    # The typed words are passed on verbatim and never evaluated.
    set -l candidates (taskmesh completion answer -- $before[2..-1] "$current" 2> /dev/null)
    # In --config=path, complete only the path.
    set -l flag (string match -r -- '^-[^=]*=' "$current")
    set -l path (string replace -r -- '^-[^=]*=' '' "$current")
    switch "$candidates[1]"
        case ':files*'
            __fish_complete_path "$path" | string replace -r '^' -- "$flag"
        case ':folders*'
            __fish_complete_directories "$path" | string replace -r '^' -- "$flag"
        case '*'
            test (count $candidates) -gt 0; and printf '%s\n' $candidates
    end
end
complete -c taskmesh -f -a '(__taskmesh_complete)'
