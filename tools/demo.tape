# Records docs/images/demo.gif with https://github.com/charmbracelet/vhs. Run it with "make recording".
# The upper pane is the demo, and the lower one a shell. Each step waits for its result, so a broken demo fails the run.
Output docs/images/demo.gif

Require stave
Require tmux

Set Shell bash
Set FontFamily "DejaVu Sans Mono"
Set FontSize 14
Set Width 1000
Set Height 680
Set Padding 12
Set Framerate 8
Set TypingSpeed 35ms
Set WaitTimeout 30s

Hide
Type `tmux -L stave-recording -f /dev/null new "PS1='$ ' bash --norc" \; set status off \; set destroy-unattached on \; split-window -d -l 9 "PS1='$ ' bash --norc"`
Enter
Sleep 1s
Show

Type "stave dev --demo"
Enter
Wait+Screen /rows missing 0/
Sleep 4s

Ctrl+B
Type "o"
Type "stave table rescale demo.orders --buckets 8"
Enter
Wait+Screen /buckets 4 4 4 4 8/
Sleep 3s

Type "stave reshard demo.customers --buckets 12"
Enter
Wait+Screen /buckets 12/
Sleep 3s

Ctrl+B
Type "o"
Type "stop tablet 1"
Enter
Wait+Screen /led by tablet servers 0 2 3/
Sleep 3s

Ctrl+B
Type "o"
Type "stave table drop demo.orders"
Enter
Wait+Screen /demo.orders: dropped/
Sleep 3s

Type "stave undrop demo.orders"
Enter
Wait+Screen /dropped[\s\S]*demo.orders: found/
Sleep 5s

Hide
Ctrl+B
Type "o"
Ctrl+C
Sleep 2s
