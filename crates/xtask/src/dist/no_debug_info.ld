/* Adds one rule to the linker's default layout: debug information is dropped. */
SECTIONS { /DISCARD/ : { *(.debug_*) } } INSERT AFTER .text;
