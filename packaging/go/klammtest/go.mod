module klamm/klammtest

go 1.27.0
