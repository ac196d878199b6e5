step: 4
