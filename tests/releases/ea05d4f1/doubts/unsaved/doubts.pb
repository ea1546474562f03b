
=	-d	RÍ£f2ÎúôÂ±4node-0"map/*data-Cvebqu/0/values.redb
É,õd€ ñÂ±4ÔÃõÂ±4