module trine.example/trine

go 1.24
